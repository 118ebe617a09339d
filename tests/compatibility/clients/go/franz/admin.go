package main

import (
	"context"
	"strings"

	"compatibility/worker"

	"github.com/twmb/franz-go/pkg/kadm"
)

type findsMaxTimestamp interface {
	ListMaxTimestampOffsets(context.Context, ...string) (kadm.ListedOffsets, error)
}

var administration = map[string]func(context.Context, worker.Asked) (any, error){
	"create_topic": func(context context.Context, asked worker.Asked) (any, error) {
		configs := map[string]*string{}
		for name, value := range asked.Configs {
			configs[name] = &value
		}
		_, err := admin.CreateTopic(context, asked.Partitions, asked.Replicas, configs, asked.Topic)
		return nil, err
	},
	"topics": func(context context.Context, _ worker.Asked) (any, error) {
		found, err := admin.ListTopics(context)
		return found.Names(), err
	},
	"delete_topic": func(context context.Context, asked worker.Asked) (any, error) {
		found, err := admin.DeleteTopics(context, asked.Topic)
		if err == nil {
			err = found[asked.Topic].Err
		}
		return nil, err
	},
	"grow": func(context context.Context, asked worker.Asked) (any, error) {
		found, err := admin.UpdatePartitions(context, int(asked.Partitions), asked.Topic)
		if err == nil {
			err = found[asked.Topic].Err
		}
		return nil, err
	},
	"describe_topic": func(context context.Context, asked worker.Asked) (any, error) {
		found, err := admin.ListTopics(context, asked.Topic)
		if err == nil {
			err = found[asked.Topic].Err
		}
		partitions := []any{}
		for _, each := range found[asked.Topic].Partitions.Sorted() {
			partitions = append(partitions, map[string]any{
				"leader": each.Leader, "replicas": each.Replicas, "isr": each.ISR,
			})
		}
		return map[string]any{"partitions": partitions}, err
	},
	"configs": func(context context.Context, asked worker.Asked) (any, error) {
		found, err := admin.DescribeTopicConfigs(context, asked.Topic)
		if err != nil {
			return nil, err
		}
		values := map[string]string{}
		for _, config := range found[0].Configs {
			values[config.Key] = config.MaybeValue()
		}
		return values, found[0].Err
	},
	"set_config": func(context context.Context, asked worker.Asked) (any, error) {
		change := kadm.AlterConfig{Op: kadm.SetConfig, Name: asked.Name, Value: &asked.Value}
		found, err := admin.AlterTopicConfigs(context, []kadm.AlterConfig{change}, asked.Topic)
		if err == nil {
			err = found[0].Err
		}
		return nil, err
	},
	"trim": func(context context.Context, asked worker.Asked) (any, error) {
		below := kadm.Offsets{}
		below.AddOffset(asked.Topic, asked.Partition, asked.Offset, -1)
		found, err := admin.DeleteRecords(context, below)
		if err != nil {
			return nil, err
		}
		one, _ := found.Lookup(asked.Topic, asked.Partition)
		return one.LowWatermark, one.Err
	},
	"groups": func(context context.Context, _ worker.Asked) (any, error) {
		found, err := admin.ListGroups(context)
		return found.Groups(), err
	},
	"describe_group": func(context context.Context, asked worker.Asked) (any, error) {
		found, err := admin.DescribeGroups(context, asked.Group)
		if err != nil {
			return nil, err
		}
		one := found[asked.Group]
		return map[string]any{"state": strings.ToLower(one.State), "members": len(one.Members)}, one.Err
	},
	"offsets": func(_ context.Context, asked worker.Asked) (any, error) { return offsets(asked.Group, asked.Topic) },
	"delete_group": func(context context.Context, asked worker.Asked) (any, error) {
		found, err := admin.DeleteGroups(context, asked.Group)
		if err == nil {
			err = found[asked.Group].Err
		}
		return nil, err
	},
	"cluster": func(context context.Context, _ worker.Asked) (any, error) {
		found, err := admin.BrokerMetadata(context)
		return map[string]any{"brokers": found.Brokers.NodeIDs(), "controller": found.Controller}, err
	},
	"producers": func(context context.Context, asked worker.Asked) (any, error) {
		where := kadm.TopicsSet{}
		where.Add(asked.Topic, asked.Partition)
		found, err := admin.DescribeProducers(context, where)
		numbers := []int64{}
		found.EachProducer(func(each kadm.DescribedProducer) { numbers = append(numbers, each.ProducerID) })
		return numbers, err
	},
	"offset_at": func(context context.Context, asked worker.Asked) (any, error) {
		var found kadm.ListedOffsets
		var err error
		switch asked.Timestamp {
		case -1:
			found, err = admin.ListEndOffsets(context, asked.Topic)
		case -2:
			found, err = admin.ListStartOffsets(context, asked.Topic)
		case -3:
			recent, offered := any(admin).(findsMaxTimestamp)
			if !offered {
				return nil, worker.Unsupported("no look-up of the largest time in this release")
			}
			found, err = recent.ListMaxTimestampOffsets(context, asked.Topic)
		default:
			found, err = admin.ListOffsetsAfterMilli(context, asked.Timestamp, asked.Topic)
		}
		one, _ := found.Lookup(asked.Topic, asked.Partition)
		if err == nil {
			err = one.Err
		}
		return one.Offset, err
	},
}
