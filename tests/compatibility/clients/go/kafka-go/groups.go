package main

import (
	"context"
	"errors"
	"time"

	"compatibility/worker"

	"github.com/segmentio/kafka-go"
)

var (
	members   = map[string]*member{}
	balancers = map[string]kafka.GroupBalancer{
		"": kafka.RangeGroupBalancer{}, "range": kafka.RangeGroupBalancer{}, "roundrobin": kafka.RoundRobinGroupBalancer{},
	}
)

// member is a Reader in a group. Its client id is its name.
type member struct {
	reader      *kafka.Reader
	group       string
	autoCommit  bool
	uncommitted []kafka.Message
}

func join(_ context.Context, asked worker.Asked) (any, error) {
	balancer, known := balancers[asked.Assignor]
	if !known || asked.Protocol == "consumer" || asked.Pattern != "" || asked.Instance != "" || asked.Alone {
		return nil, worker.Unsupported("a Reader is a dynamic member of a classic group, with a list of topics")
	}
	own := dialer
	own.ClientID = asked.Member
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: servers, Dialer: &own, GroupID: asked.Group, GroupTopics: asked.Topics, MaxWait: maxWait,
		GroupBalancers: []kafka.GroupBalancer{balancer}, SessionTimeout: asked.Session(),
		HeartbeatInterval: asked.Session() / 10, JoinGroupBackoff: 500 * time.Millisecond,
	})
	members[asked.Member] = &member{reader: reader, group: asked.Group, autoCommit: asked.AutoCommit}
	return nil, nil
}

// retriable tells whether the Reader goes on after an error that it reports, such as that of a killed broker.
func retriable(err error) bool {
	var known kafka.Error
	return !errors.As(err, &known) || known.Temporary()
}

func poll(ctx context.Context, asked worker.Asked) (any, error) {
	one := members[asked.Member]
	until, cancel := context.WithTimeout(context.Background(), asked.Timeout())
	defer cancel()
	read := one.reader.FetchMessage
	if one.autoCommit {
		read = one.reader.ReadMessage
	}
	found := []worker.Got{}
	for len(found) < asked.Count && until.Err() == nil {
		message, err := read(until)
		if err == nil {
			found, one.uncommitted = append(found, got(message)), append(one.uncommitted, message)
		} else if !retriable(err) {
			return nil, err
		}
	}
	return found, nil
}

// assignment asks the coordinator, because a Reader does not tell its partitions.
func assignment(ctx context.Context, asked worker.Asked) (any, error) {
	return withClient(func(client *kafka.Client) (any, error) {
		found := [][2]any{}
		group, err := describeGroup(ctx, client, members[asked.Member].group)
		if err != nil && !retriable(err) {
			return nil, err
		}
		for _, each := range group.Members {
			if each.ClientID != asked.Member || group.GroupState != "Stable" {
				continue
			}
			for _, topic := range each.MemberAssignments.Topics {
				for _, number := range topic.Partitions {
					found = append(found, [2]any{topic.Topic, number})
				}
			}
		}
		return found, nil
	})
}

func commit(ctx context.Context, asked worker.Asked) (any, error) {
	one := members[asked.Member]
	for {
		err := one.reader.CommitMessages(ctx, one.uncommitted...)
		if err == nil {
			one.uncommitted = nil
		}
		if err == nil || !retriable(err) || ctx.Err() != nil {
			return nil, err
		}
	}
}

func committed(ctx context.Context, asked worker.Asked) (any, error) {
	asked.Group = members[asked.Member].group
	return withClient(func(client *kafka.Client) (any, error) { return offsets(ctx, client, asked) })
}

func leave(_ context.Context, asked worker.Asked) (any, error) {
	if asked.Silent {
		return nil, worker.Unsupported("a Reader that is closed leaves")
	}
	defer delete(members, asked.Member)
	return nil, members[asked.Member].reader.Close()
}
