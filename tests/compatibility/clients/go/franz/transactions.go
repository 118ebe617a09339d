package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"compatibility/worker"

	"github.com/twmb/franz-go/pkg/kgo"
)

var transactional = map[string]*kgo.Client{}

func end(asked worker.Asked) kgo.TransactionEndTry {
	return kgo.TransactionEndTry(asked.Commits)
}

// begin tries again where franz-go 1.15 leaves that to the program: InitProducerId has failed with a retriable error,
// such as CONCURRENT_TRANSACTIONS. The client has only a text for that.
func begin(until context.Context, attempt func() error) error {
	for {
		err := attempt()
		if err == nil || until.Err() != nil || !strings.Contains(err.Error(), "unable to initialize a producer ID") {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func transact(asked worker.Asked) (any, error) {
	until, cancel := soon()
	defer cancel()
	return transactUntil(until, asked)
}

func transactUntil(until context.Context, asked worker.Asked) (any, error) {
	client := transactional[asked.Keep]
	if client == nil {
		var err error
		client, err = open(kgo.TransactionalID(asked.ID), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return nil, err
		}
		transactional[asked.Keep] = client
	}
	if err := begin(until, client.BeginTransaction); err != nil {
		return nil, kafkas(err)
	}
	for _, value := range asked.Values {
		if err := client.ProduceSync(until, &kgo.Record{Topic: asked.Topic, Value: value}).FirstErr(); err != nil {
			client.EndTransaction(until, kgo.TryAbort)
			if err.Error() == "unknown broker" && until.Err() == nil {
				// Its cached coordinator has left the metadata, and it does not look for the new one.
				client.Close()
				delete(transactional, asked.Keep)
				return transactUntil(until, asked)
			}
			return nil, kafkas(err)
		}
	}
	return nil, kafkas(client.EndTransaction(until, end(asked)))
}

func copyRecords(asked worker.Asked) (any, error) {
	until, cancel := soon()
	defer cancel()
	session, err := kgo.NewGroupTransactSession(append(slices.Clone(common),
		kgo.TransactionalID(asked.ID), kgo.ConsumerGroup(asked.Group),
		kgo.ConsumeTopics(asked.Topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	)...)
	if err != nil {
		return nil, err
	}
	defer session.Close()
	copied := 0
	records := []*kgo.Record{}
	for len(records) < asked.Count && until.Err() == nil {
		records = append(records, session.PollFetches(until).Records()...)
	}
	if err := begin(until, session.Begin); err != nil {
		return nil, kafkas(err)
	}
	for _, record := range records {
		session.Produce(context.Background(), &kgo.Record{Topic: asked.To, Value: record.Value}, nil)
		copied++
	}
	_, err = session.End(until, end(asked))
	return copied, kafkas(err)
}
