"""The parts of the SDK's admin client: configs, partition moves, groups, queues, transactions and security."""
