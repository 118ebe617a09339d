package main

import (
	"errors"
	"time"

	"compatibility/worker"

	"github.com/IBM/sarama"
)

var transactional = map[string]sarama.SyncProducer{}

func openTransactional(id string) (sarama.SyncProducer, error) {
	config := newConfig()
	config.Version = sarama.V2_8_0_0
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Net.MaxOpenRequests = 1
	config.Producer.Transaction.ID = id
	config.Producer.Partitioner = sarama.NewManualPartitioner
	for attempt := 0; ; attempt++ { // 1.42 does not repeat InitProducerId while the last transaction is being completed
		made, err := sarama.NewSyncProducer(servers, config)
		if attempt == 300 || !errors.Is(err, sarama.ErrConcurrentTransactions) {
			return made, err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func send(used sarama.SyncProducer, topic string, values [][]byte) error {
	for _, value := range values {
		if _, _, err := used.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: encoded(value)}); err != nil {
			used.AbortTxn()
			return err
		}
	}
	return nil
}

func end(used sarama.SyncProducer, asked worker.Asked) error {
	if asked.Commits {
		return used.CommitTxn()
	}
	return used.AbortTxn()
}

func transact(asked worker.Asked) (any, error) {
	used := transactional[asked.Keep]
	if used == nil {
		var err error
		if used, err = openTransactional(asked.ID); err != nil {
			return nil, kafkas(err)
		}
		transactional[asked.Keep] = used
	}
	if err := used.BeginTxn(); err != nil {
		return nil, kafkas(err)
	}
	if err := send(used, asked.Topic, asked.Values); err != nil {
		return nil, kafkas(err)
	}
	return nil, kafkas(end(used, asked))
}

func copyRecords(asked worker.Asked) (any, error) {
	asked.Member = "copy-" + asked.ID
	asked.Topics = []string{asked.Topic}
	asked.TimeoutS = 60
	if _, err := join(asked); err != nil {
		return nil, err
	}
	defer leave(asked)
	next, values := map[int32]int64{}, [][]byte{}
	take(members[asked.Member].queue, asked, func(message *sarama.ConsumerMessage) {
		next[message.Partition] = message.Offset + 1
		values = append(values, message.Value)
	})
	used, err := openTransactional(asked.ID)
	if err != nil {
		return nil, kafkas(err)
	}
	defer used.Close()
	if err := used.BeginTxn(); err != nil {
		return nil, kafkas(err)
	}
	if err := send(used, asked.To, values); err != nil {
		return nil, kafkas(err)
	}
	offsets := []*sarama.PartitionOffsetMetadata{}
	for partition, offset := range next {
		offsets = append(offsets, &sarama.PartitionOffsetMetadata{Partition: partition, Offset: offset, LeaderEpoch: -1})
	}
	if err := used.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{asked.Topic: offsets}, asked.Group); err != nil {
		return nil, kafkas(err)
	}
	return len(values), kafkas(end(used, asked))
}
