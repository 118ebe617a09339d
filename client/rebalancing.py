"""Computes moves of replicas that spread partitions evenly over brokers and racks, without contacting a cluster."""

from ottla.log.model import TopicPartitionKey

from .administration.rebalancing import DoesNotFit, Machines, Move, Racks, Replicas, plan, vacate

__all__ = ["DoesNotFit", "Machines", "Move", "Racks", "Replicas", "TopicPartitionKey", "plan", "vacate"]
