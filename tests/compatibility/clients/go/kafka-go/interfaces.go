// Conn and Client are the low-level interfaces of kafka-go. Each has its own code for batches, and neither retries.
package main

import (
	"context"
	"errors"
	"io"
	"time"

	"compatibility/worker"

	"github.com/segmentio/kafka-go"
)

func withClient[T any](work func(*kafka.Client) (T, error)) (T, error) {
	transport := newTransport()
	defer transport.CloseIdleConnections()
	return work(&kafka.Client{Addr: kafka.TCP(servers...), Transport: transport, Timeout: 30 * time.Second})
}

// produceBatches writes one batch for each partition.
func produceBatches(ctx context.Context, asked worker.Asked) (any, error) {
	write := writeWithConn
	if asked.Interface == "Client" {
		write = writeWithClient
	}
	batches := map[int32][]kafka.Message{}
	for _, each := range asked.Records {
		batches[*each.Partition] = append(batches[*each.Partition], messageOf(each))
	}
	next := map[int32]int64{}
	for partition, messages := range batches {
		var err error
		if next[partition], err = write(ctx, asked, int(partition), messages); err != nil {
			return nil, err
		}
	}
	places := [][2]int64{}
	for _, each := range asked.Records {
		places = append(places, [2]int64{int64(*each.Partition), next[*each.Partition]})
		next[*each.Partition]++
	}
	return places, nil
}

func writeWithConn(ctx context.Context, asked worker.Asked, partition int, messages []kafka.Message) (int64, error) {
	conn, err := dialer.DialLeader(ctx, "tcp", servers[0], asked.Topic, partition)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(30 * time.Second))
	_, _, offset, _, err := conn.WriteCompressedMessagesAt(codecs[asked.Codec].Codec(), messages...)
	return offset, err
}

func writeWithClient(ctx context.Context, asked worker.Asked, partition int, messages []kafka.Message) (int64, error) {
	records := []kafka.Record{}
	for _, each := range messages {
		records = append(records, kafka.Record{
			Time: each.Time, Key: kafka.NewBytes(each.Key), Value: kafka.NewBytes(each.Value), Headers: each.Headers,
		})
	}
	return withClient(func(client *kafka.Client) (int64, error) {
		response, err := client.Produce(ctx, &kafka.ProduceRequest{
			Topic: asked.Topic, Partition: partition, RequiredAcks: kafka.RequireAll, Compression: codecs[asked.Codec],
			Records: kafka.NewRecordReader(records...),
		})
		if err != nil {
			return 0, err
		}
		return response.BaseOffset, response.Error
	})
}

func readWithConn(ctx context.Context, asked worker.Asked, partition int, deliver func(kafka.Message)) error {
	conn, err := dialer.DialLeader(ctx, "tcp", servers[0], asked.Topic, partition)
	if err != nil {
		return err
	}
	defer conn.Close()
	for ctx.Err() == nil {
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		batch := conn.ReadBatchWith(kafka.ReadBatchConfig{MinBytes: 1, MaxBytes: bytesMax, MaxWait: maxWait})
		for message, err := batch.ReadMessage(); err == nil; message, err = batch.ReadMessage() {
			deliver(message)
		}
		if err := batch.Close(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func readWithClient(client *kafka.Client) partitionReader {
	return func(ctx context.Context, asked worker.Asked, partition int, deliver func(kafka.Message)) error {
		request := kafka.FetchRequest{
			Topic: asked.Topic, Partition: partition, MinBytes: 1, MaxBytes: bytesMax, MaxWait: maxWait,
		}
		for {
			response, err := client.Fetch(ctx, &request)
			if err != nil {
				return err
			}
			if response.Error != nil {
				return response.Error
			}
			from := request.Offset
			for {
				message, err := nextMessage(response)
				if errors.Is(err, io.EOF) {
					break
				}
				if err != nil {
					return err
				}
				if message.Offset >= request.Offset { // a response begins with a whole batch
					request.Offset = message.Offset + 1
					deliver(message)
				}
			}
			if request.Offset == from && from < response.HighWatermark {
				request.Offset++ // compaction has removed the end of a batch, and Client does not tell a batch's last offset
			}
		}
	}
}

func nextMessage(response *kafka.FetchResponse) (kafka.Message, error) {
	record, err := response.Records.ReadRecord()
	if err != nil {
		return kafka.Message{}, err
	}
	key, keyErr := kafka.ReadAll(record.Key)
	value, valueErr := kafka.ReadAll(record.Value)
	return kafka.Message{
		Topic: response.Topic, Partition: response.Partition, Offset: record.Offset, Key: key, Value: value,
		Headers: record.Headers, Time: record.Time,
	}, errors.Join(keyErr, valueErr)
}
