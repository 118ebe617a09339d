package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"compatibility/worker"

	"github.com/segmentio/kafka-go"
)

var administration = map[string]func(context.Context, *kafka.Client, worker.Asked) (any, error){
	"create_topic": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		topic := kafka.TopicConfig{
			Topic: asked.Topic, NumPartitions: int(asked.Partitions), ReplicationFactor: int(asked.Replicas),
		}
		for name, value := range asked.Configs {
			topic.ConfigEntries = append(topic.ConfigEntries, kafka.ConfigEntry{ConfigName: name, ConfigValue: value})
		}
		response, err := client.CreateTopics(ctx, &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{topic}})
		if err != nil {
			return nil, err
		}
		return nil, response.Errors[asked.Topic]
	},
	"topics": func(ctx context.Context, client *kafka.Client, _ worker.Asked) (any, error) {
		response, err := client.Metadata(ctx, &kafka.MetadataRequest{})
		if err != nil {
			return nil, err
		}
		names := []string{}
		for _, each := range response.Topics {
			names = append(names, each.Name)
		}
		return names, nil
	},
	"delete_topic": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		response, err := client.DeleteTopics(ctx, &kafka.DeleteTopicsRequest{Topics: []string{asked.Topic}})
		if err != nil {
			return nil, err
		}
		return nil, response.Errors[asked.Topic]
	},
	"grow": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		topics := []kafka.TopicPartitionsConfig{{Name: asked.Topic, Count: asked.Partitions}}
		response, err := client.CreatePartitions(ctx, &kafka.CreatePartitionsRequest{Topics: topics})
		if err != nil {
			return nil, err
		}
		return nil, response.Errors[asked.Topic]
	},
	"describe_topic": func(ctx context.Context, _ *kafka.Client, asked worker.Asked) (any, error) {
		found, err := partitionsOf(ctx, asked.Topic)
		partitions := []any{}
		for _, each := range found {
			partitions = append(partitions, map[string]any{
				"leader": each.Leader.ID, "replicas": ids(each.Replicas), "isr": ids(each.Isr),
			})
		}
		return map[string]any{"partitions": partitions}, err
	},
	"configs": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		resources := []kafka.DescribeConfigRequestResource{{ResourceType: kafka.ResourceTypeTopic, ResourceName: asked.Topic}}
		response, err := client.DescribeConfigs(ctx, &kafka.DescribeConfigsRequest{Resources: resources})
		if err != nil {
			return nil, err
		}
		values := map[string]string{}
		for _, each := range response.Resources[0].ConfigEntries {
			values[each.ConfigName] = each.ConfigValue
		}
		return values, response.Resources[0].Error
	},
	"set_config": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		resources := []kafka.IncrementalAlterConfigsRequestResource{{
			ResourceType: kafka.ResourceTypeTopic, ResourceName: asked.Topic,
			Configs: []kafka.IncrementalAlterConfigsRequestConfig{{Name: asked.Name, Value: asked.Value}},
		}}
		response, err := client.IncrementalAlterConfigs(ctx, &kafka.IncrementalAlterConfigsRequest{Resources: resources})
		if err != nil {
			return nil, err
		}
		return nil, response.Resources[0].Error
	},
	"groups": func(ctx context.Context, client *kafka.Client, _ worker.Asked) (any, error) {
		response, err := client.ListGroups(ctx, &kafka.ListGroupsRequest{})
		if err != nil {
			return nil, err
		}
		names := []string{}
		for _, each := range response.Groups {
			names = append(names, each.GroupID)
		}
		return names, response.Error
	},
	"describe_group": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		group, err := describeGroup(ctx, client, asked.Group)
		return map[string]any{"state": strings.ToLower(group.GroupState), "members": len(group.Members)}, err
	},
	"offsets": offsets,
	"delete_group": func(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
		response, err := client.DeleteGroups(ctx, &kafka.DeleteGroupsRequest{GroupIDs: []string{asked.Group}})
		if err != nil {
			return nil, err
		}
		return nil, response.Errors[asked.Group]
	},
	"cluster": func(ctx context.Context, client *kafka.Client, _ worker.Asked) (any, error) {
		response, err := client.Metadata(ctx, &kafka.MetadataRequest{Topics: []string{}})
		if err != nil {
			return nil, err
		}
		brokers := ids(response.Brokers)
		slices.Sort(brokers)
		return map[string]any{"brokers": brokers, "controller": response.Controller.ID}, nil
	},
	"offset_at": func(ctx context.Context, _ *kafka.Client, asked worker.Asked) (any, error) {
		if asked.Timestamp == -3 {
			return nil, worker.Unsupported("no look-up of the largest time")
		}
		conn, err := dialer.DialLeader(ctx, "tcp", servers[0], asked.Topic, int(asked.Partition))
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		switch asked.Timestamp {
		case kafka.FirstOffset:
			return conn.ReadFirstOffset()
		case kafka.LastOffset:
			return conn.ReadLastOffset()
		}
		return conn.ReadOffset(time.UnixMilli(asked.Timestamp))
	},
}

func ids(brokers []kafka.Broker) []int {
	numbers := []int{}
	for _, each := range brokers {
		numbers = append(numbers, each.ID)
	}
	return numbers
}

func describeGroup(ctx context.Context, client *kafka.Client, group string) (kafka.DescribeGroupsResponseGroup, error) {
	response, err := client.DescribeGroups(ctx, &kafka.DescribeGroupsRequest{GroupIDs: []string{group}})
	if err != nil {
		return kafka.DescribeGroupsResponseGroup{}, err
	}
	return response.Groups[0], response.Groups[0].Error
}

func offsets(ctx context.Context, client *kafka.Client, asked worker.Asked) (any, error) {
	all, err := client.ConsumerOffsets(ctx, kafka.TopicAndGroup{Topic: asked.Topic, GroupId: asked.Group})
	found := map[int]int64{}
	for partition, offset := range all {
		if offset >= 0 {
			found[partition] = offset
		}
	}
	return found, err
}
