// sarama as a worker.
package main

import (
	"errors"
	"strings"
	"time"

	"compatibility/worker"

	"github.com/IBM/sarama"
)

var (
	servers   []string
	login     *worker.Login
	client    sarama.Client
	admin     sarama.ClusterAdmin
	producers = map[string]sarama.SyncProducer{}
	codecs    = map[string]sarama.CompressionCodec{
		"": sarama.CompressionNone, "none": sarama.CompressionNone, "gzip": sarama.CompressionGZIP,
		"snappy": sarama.CompressionSnappy, "lz4": sarama.CompressionLZ4, "zstd": sarama.CompressionZSTD,
	}
)

func kafkas(err error) error {
	var known sarama.KError
	if !errors.As(err, &known) {
		return err
	}
	return worker.Failed{Code: int16(known), Name: "KError", Message: err.Error()}
}

func newConfig() *sarama.Config {
	config := sarama.NewConfig()
	if login != nil {
		config.Net.TLS.Enable, config.Net.TLS.Config = true, login.TLS()
		config.Net.SASL.Enable, config.Net.SASL.Mechanism = true, sarama.SASLTypePlaintext
		config.Net.SASL.User, config.Net.SASL.Password = login.User, login.Password
	}
	return config
}

// since23 raises an old release's default version of the protocol, for static members and IncrementalAlterConfigs.
func since23(config *sarama.Config) *sarama.Config {
	if !config.Version.IsAtLeast(sarama.V2_3_0_0) {
		config.Version = sarama.V2_3_0_0
	}
	return config
}

// reconnect replaces the admin client. That of 1.42 goes on using a connection that was idle for too long, or whose broker
// was restarted.
func reconnect() (err error) {
	if admin != nil {
		admin.Close()
	}
	if admin, err = sarama.NewClusterAdmin(servers, since23(newConfig())); err != nil {
		return err
	}
	if client == nil {
		client, err = sarama.NewClient(servers, newConfig())
	}
	return err
}

func hello(asked worker.Asked) (any, error) {
	servers, login = strings.Split(asked.Servers, ","), asked.Login
	if err := reconnect(); err != nil {
		return nil, err
	}
	return map[string]any{"client": "sarama", "version": worker.Version("github.com/IBM/sarama")}, nil
}

// --- records ---------------------------------------------------------------------------------------------------------

func producer(asked worker.Asked) (sarama.SyncProducer, error) {
	if kept := producers[asked.Keep]; asked.Keep != "" && kept != nil {
		return kept, nil
	}
	config := newConfig()
	config.Producer.Return.Successes = true
	config.Producer.Compression = codecs[asked.Codec]
	config.Producer.MaxMessageBytes = 20_000_000
	config.Producer.Retry.Max = 60
	config.Producer.RequiredAcks = sarama.WaitForAll
	if !asked.WantsAll() {
		config.Producer.RequiredAcks = map[string]sarama.RequiredAcks{"1": sarama.WaitForLocal}[asked.Acks]
	}
	if asked.IsIdempotent() {
		config.Producer.Idempotent = true
		config.Net.MaxOpenRequests = 1
	}
	if asked.Records[0].Partition != nil {
		config.Producer.Partitioner = sarama.NewManualPartitioner
	}
	made, err := sarama.NewSyncProducer(servers, config)
	if err == nil && asked.Keep != "" {
		producers[asked.Keep] = made
	}
	return made, err
}

func encoded(data []byte) sarama.Encoder {
	if data == nil {
		return nil
	}
	return sarama.ByteEncoder(data)
}

func produce(asked worker.Asked) (any, error) {
	used, err := producer(asked)
	if err != nil {
		return nil, err
	}
	if asked.Keep == "" {
		defer used.Close()
	}
	messages := make([]*sarama.ProducerMessage, len(asked.Records))
	for index, each := range asked.Records {
		message := &sarama.ProducerMessage{Topic: asked.Topic, Key: encoded(each.Key), Value: encoded(each.Value)}
		for _, header := range each.Headers {
			message.Headers = append(message.Headers, sarama.RecordHeader{Key: []byte(header.Name), Value: header.Value})
		}
		if each.Timestamp != nil {
			message.Timestamp = time.UnixMilli(*each.Timestamp)
		}
		if each.Partition != nil {
			message.Partition = *each.Partition
		}
		messages[index] = message
	}
	if err := used.SendMessages(messages); err != nil {
		var several sarama.ProducerErrors
		if errors.As(err, &several) {
			err = several[0].Err
		}
		return nil, kafkas(err)
	}
	places := make([][2]int64, len(messages))
	for index, message := range messages {
		places[index] = [2]int64{int64(message.Partition), message.Offset}
	}
	return places, nil
}

func got(message *sarama.ConsumerMessage) worker.Got {
	headers := []worker.Header{}
	for _, header := range message.Headers {
		headers = append(headers, worker.Header{Name: string(header.Key), Value: header.Value})
	}
	return worker.Got{
		Topic: message.Topic, Partition: message.Partition, Offset: message.Offset, Key: message.Key,
		Value: message.Value, Headers: headers, Timestamp: message.Timestamp.UnixMilli(),
	}
}

func consume(asked worker.Asked) (any, error) {
	config := newConfig()
	config.RackID = asked.Rack
	if asked.Isolation == "read_committed" {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	begin := func(int32) int64 { return sarama.OffsetOldest }
	reader, err := newReader(config, asked.Topic, begin)
	if err != nil {
		return nil, kafkas(err)
	}
	defer reader.close()
	return take(reader.queue, asked, func(*sarama.ConsumerMessage) {}), nil
}

// reader reads all partitions of a topic, without a group.
type reader struct {
	consumer sarama.Consumer
	parts    []sarama.PartitionConsumer
	queue    chan *sarama.ConsumerMessage
}

func newReader(config *sarama.Config, topic string, begin func(int32) int64) (*reader, error) {
	consumer, err := sarama.NewConsumer(servers, config)
	if err != nil {
		return nil, err
	}
	made := &reader{consumer: consumer, queue: make(chan *sarama.ConsumerMessage)}
	numbers, err := consumer.Partitions(topic)
	begun := make(chan error)
	made.parts = make([]sarama.PartitionConsumer, len(numbers))
	for index, number := range numbers { // at once, for each asks for offsets behind the others' fetches
		go func() {
			part, err := consumer.ConsumePartition(topic, number, begin(number))
			made.parts[index] = part
			begun <- err
			if err == nil {
				for message := range part.Messages() {
					made.queue <- message
				}
			}
		}()
	}
	for range numbers {
		err = errors.Join(err, <-begun)
	}
	return made, err
}

func (made *reader) close() {
	go func() {
		for range made.queue { // what nobody takes holds up the end of a partition
		}
	}()
	for _, part := range made.parts {
		part.AsyncClose()
	}
	made.consumer.Close()
}

func take(queue <-chan *sarama.ConsumerMessage, asked worker.Asked, seen func(*sarama.ConsumerMessage)) []worker.Got {
	found := []worker.Got{}
	until := time.After(asked.Timeout())
	for len(found) < asked.Count {
		select {
		case message := <-queue:
			seen(message)
			found = append(found, got(message))
		case <-until:
			return found
		}
	}
	return found
}

func main() {
	calls := worker.Calls{
		"hello": hello, "produce": produce, "consume": consume, "join": join, "poll": poll, "assignment": assignment,
		"commit": commit, "leave": leave, "transact": transact, "copy": copyRecords,
		"committed": func(asked worker.Asked) (any, error) { return offsets(members[asked.Member].group, asked.Topic) },
	}
	for name, call := range administration {
		calls["admin_"+name] = func(asked worker.Asked) (any, error) {
			if err := reconnect(); err != nil {
				return nil, err
			}
			found, err := call(asked)
			return found, kafkas(err)
		}
	}
	worker.Serve(calls)
}
