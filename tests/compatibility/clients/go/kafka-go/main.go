// segmentio/kafka-go as a worker. Records go through its Writer and Reader, or through Conn or Client (interfaces.go).
package main

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"compatibility/worker"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl/scram"
)

var (
	servers []string
	dialer  = kafka.Dialer{Timeout: 30 * time.Second}
	codecs  = map[string]kafka.Compression{"gzip": kafka.Gzip, "snappy": kafka.Snappy, "lz4": kafka.Lz4, "zstd": kafka.Zstd}
	acks    = map[string]kafka.RequiredAcks{
		"": kafka.RequireAll, "all": kafka.RequireAll, "1": kafka.RequireOne, "0": kafka.RequireNone,
	}
)

const (
	readersMax = 100 // each Reader asks for the metadata of the whole topic
	bytesMax   = 20_000_000
	maxWait    = 500 * time.Millisecond // closing a Reader waits for its fetch
)

func kafkas(err error) error {
	var several kafka.WriteErrors
	if errors.As(err, &several) {
		err = errors.Join(several...)
	}
	var known kafka.Error
	if errors.As(err, &known) {
		return worker.Failed{Code: int16(known), Name: known.Title(), Message: err.Error()}
	}
	return err
}

// newTransport returns one with an empty metadata cache. It would not know a new topic for up to six seconds otherwise.
func newTransport() *kafka.Transport {
	return &kafka.Transport{TLS: dialer.TLS, SASL: dialer.SASLMechanism, DialTimeout: dialer.Timeout}
}

func hello(asked worker.Asked) (any, error) {
	servers = strings.Split(asked.Servers, ",")
	if login := asked.Login; login != nil {
		mechanism, err := scram.Mechanism(scram.SHA512, login.User, login.Password)
		if err != nil {
			return nil, err
		}
		dialer.TLS, dialer.SASLMechanism = login.TLS(), mechanism
	}
	return map[string]any{
		"client": "kafka-go", "version": worker.Version("github.com/segmentio/kafka-go"),
		"lacks": []string{"reading empty bytes"}, "interfaces": []string{"Conn", "Client"},
	}, nil
}

func partitionsOf(ctx context.Context, topic string) ([]kafka.Partition, error) {
	return withClient(func(client *kafka.Client) ([]kafka.Partition, error) {
		found, err := client.Metadata(ctx, &kafka.MetadataRequest{Topics: []string{topic}})
		if err != nil {
			return nil, err
		}
		return found.Topics[0].Partitions, found.Topics[0].Error
	})
}

func messageOf(record worker.Record) kafka.Message {
	message := kafka.Message{Key: record.Key, Value: record.Value}
	for _, header := range record.Headers {
		message.Headers = append(message.Headers, kafka.Header{Key: header.Name, Value: header.Value})
	}
	if record.Timestamp != nil {
		message.Time = time.UnixMilli(*record.Timestamp)
	}
	return message
}

func got(message kafka.Message) worker.Got {
	headers := []worker.Header{}
	for _, header := range message.Headers {
		headers = append(headers, worker.Header{Name: header.Key, Value: header.Value})
	}
	return worker.Got{
		Topic: message.Topic, Partition: int32(message.Partition), Offset: message.Offset, Key: message.Key,
		Value: message.Value, Headers: headers, Timestamp: message.Time.UnixMilli(),
	}
}

func produce(ctx context.Context, asked worker.Asked) (any, error) {
	if asked.Idempotent != nil && *asked.Idempotent {
		return nil, worker.Unsupported("no idempotent producer")
	}
	if asked.Interface != "" {
		return produceBatches(ctx, asked)
	}
	places := make([][2]int64, len(asked.Records))
	transport := newTransport()
	defer transport.CloseIdleConnections()
	writer := &kafka.Writer{
		Addr: kafka.TCP(servers...), Topic: asked.Topic, Transport: transport, AllowAutoTopicCreation: true,
		Compression: codecs[asked.Codec], RequiredAcks: acks[asked.Acks], MaxAttempts: 30,
		BatchSize: 10_000, BatchBytes: bytesMax, BatchTimeout: 10 * time.Millisecond,
		Balancer: kafka.BalancerFunc(func(message kafka.Message, numbers ...int) int {
			if number := asked.Records[message.WriterData.(int)].Partition; number != nil {
				return int(*number)
			}
			return numbers[0]
		}),
		Completion: func(messages []kafka.Message, _ error) {
			for _, each := range messages {
				places[each.WriterData.(int)] = [2]int64{int64(each.Partition), each.Offset}
			}
		},
	}
	defer writer.Close()
	messages := make([]kafka.Message, len(asked.Records))
	for index, each := range asked.Records {
		messages[index] = messageOf(each)
		messages[index].WriterData = index
	}
	for {
		// The Writer does not wait for a topic that it has asked to be created. Its README leaves that to the program.
		err := writer.WriteMessages(ctx, messages...)
		if !errors.Is(err, kafka.UnknownTopicOrPartition) && !errors.Is(err, kafka.LeaderNotAvailable) {
			return places, err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// partitionReader passes the records of a partition to a callback, from the start and until the context ends.
type partitionReader func(context.Context, worker.Asked, int, func(kafka.Message)) error

func consume(ctx context.Context, asked worker.Asked) (any, error) {
	if asked.Rack != "" {
		return nil, worker.Unsupported("it reads from leaders only")
	}
	partitions, err := partitionsOf(ctx, asked.Topic)
	if err != nil {
		return nil, err
	}
	transport := newTransport()
	defer transport.CloseIdleConnections()
	read := readWithReader
	if asked.Interface == "Conn" {
		read = readWithConn
	} else if asked.Interface == "Client" || len(partitions) > readersMax {
		read = readWithClient(&kafka.Client{Addr: kafka.TCP(servers...), Transport: transport})
	}
	reading, stop := context.WithTimeout(context.Background(), asked.Timeout())
	queue, failures := make(chan kafka.Message), make(chan error, len(partitions))
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop()
	for _, partition := range partitions {
		readers.Go(func() {
			failures <- read(reading, asked, partition.ID, func(message kafka.Message) {
				select {
				case queue <- message:
				case <-reading.Done():
				}
			})
		})
	}
	found := []worker.Got{}
	for len(found) < asked.Count && reading.Err() == nil {
		select {
		case message := <-queue:
			found = append(found, got(message))
		case err := <-failures:
			if reading.Err() == nil {
				return nil, err
			}
		}
	}
	return found, nil
}

func isolation(asked worker.Asked) kafka.IsolationLevel {
	if asked.Isolation == "read_committed" {
		return kafka.ReadCommitted
	}
	return kafka.ReadUncommitted
}

func readWithReader(ctx context.Context, asked worker.Asked, partition int, deliver func(kafka.Message)) error {
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: servers, Dialer: &dialer, Topic: asked.Topic, Partition: partition, IsolationLevel: isolation(asked),
		MaxWait: maxWait, ReadLagInterval: -1,
	})
	defer reader.Close()
	for {
		message, err := reader.FetchMessage(ctx)
		if err != nil {
			return err
		}
		deliver(message)
	}
}

func main() {
	calls := worker.Calls{}
	add := func(name string, call func(context.Context, worker.Asked) (any, error)) {
		calls[name] = func(asked worker.Asked) (any, error) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			found, err := call(ctx, asked)
			return found, kafkas(err)
		}
	}
	for name, call := range map[string]func(context.Context, worker.Asked) (any, error){
		"produce": produce, "consume": consume, "join": join, "poll": poll, "assignment": assignment, "commit": commit,
		"committed": committed, "leave": leave,
	} {
		add(name, call)
	}
	for name, call := range administration {
		add("admin_"+name, func(ctx context.Context, asked worker.Asked) (any, error) {
			return withClient(func(client *kafka.Client) (any, error) { return call(ctx, client, asked) })
		})
	}
	calls["hello"] = hello
	worker.Serve(calls)
}
