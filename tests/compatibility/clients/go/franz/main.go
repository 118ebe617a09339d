// franz-go as a worker.
package main

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"compatibility/worker"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

var (
	common    []kgo.Opt
	admin     *kadm.Client
	members   = map[string]*member{}
	producers = map[string]*kgo.Client{}
	codecs    = map[string]kgo.CompressionCodec{
		"": kgo.NoCompression(), "none": kgo.NoCompression(), "gzip": kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	balancers = map[string]kgo.GroupBalancer{
		"range": kgo.RangeBalancer(), "roundrobin": kgo.RoundRobinBalancer(),
		"cooperative-sticky": kgo.CooperativeStickyBalancer(),
	}
)

// member is a consumer. What it was assigned it hears on a thread of the client.
type member struct {
	client   *kgo.Client
	group    string
	alone    bool
	lock     sync.Mutex
	assigned map[string][]int32
	read     kadm.Offsets
}

func kafkas(err error) error {
	var known *kerr.Error
	if errors.As(err, &known) {
		return worker.Failed{Code: known.Code, Name: known.Message, Message: err.Error()}
	}
	return err
}

// A connection that broke, such as to a killed broker, is another one the next time.
func lasts(err error) bool {
	var known *kerr.Error
	return errors.As(err, &known) && !known.Retriable
}

func soon() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), time.Minute)
}

func open(options ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(slices.Clone(common), options...)...)
}

func hello(asked worker.Asked) (any, error) {
	common = []kgo.Opt{kgo.SeedBrokers(strings.Split(asked.Servers, ",")...)}
	if login := asked.Login; login != nil {
		mechanism := scram.Auth{User: login.User, Pass: login.Password}.AsSha512Mechanism()
		common = append(common, kgo.SASL(mechanism), kgo.DialTLSConfig(login.TLS()))
	}
	client, err := open()
	if err != nil {
		return nil, err
	}
	admin = kadm.NewClient(client)
	return map[string]any{"client": "franz-go", "version": worker.Version("github.com/twmb/franz-go")}, nil
}

// --- records ---------------------------------------------------------------------------------------------------------

func producer(asked worker.Asked) (*kgo.Client, error) {
	if kept := producers[asked.Keep]; asked.Keep != "" && kept != nil {
		return kept, nil
	}
	acks := map[string]kgo.Acks{"1": kgo.LeaderAck(), "0": kgo.NoAck()}
	options := []kgo.Opt{
		kgo.AllowAutoTopicCreation(), kgo.ProducerBatchCompression(codecs[asked.Codec]),
		kgo.ProducerBatchMaxBytes(20_000_000),
	}
	if asked.LingerMs != nil {
		options = append(options, kgo.ProducerLinger(time.Duration(*asked.LingerMs)*time.Millisecond))
	}
	if !asked.WantsAll() {
		options = append(options, kgo.RequiredAcks(acks[asked.Acks]))
	}
	if !asked.IsIdempotent() {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	if asked.Records[0].Partition != nil {
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	client, err := open(options...)
	if err == nil && asked.Keep != "" {
		producers[asked.Keep] = client
	}
	return client, err
}

func produce(asked worker.Asked) (any, error) {
	client, err := producer(asked)
	if err != nil {
		return nil, err
	}
	if asked.Keep == "" {
		defer client.Close()
	}
	records := make([]*kgo.Record, len(asked.Records))
	for index, each := range asked.Records {
		record := &kgo.Record{Topic: asked.Topic, Key: each.Key, Value: each.Value}
		for _, header := range each.Headers {
			record.Headers = append(record.Headers, kgo.RecordHeader{Key: header.Name, Value: header.Value})
		}
		if each.Timestamp != nil {
			record.Timestamp = time.UnixMilli(*each.Timestamp)
		}
		if each.Partition != nil {
			record.Partition = *each.Partition
		}
		records[index] = record
	}
	until, cancel := soon() // its own time limit counts from the record's timestamp
	defer cancel()
	if err := client.ProduceSync(until, records...).FirstErr(); err != nil {
		return nil, kafkas(err)
	}
	places := make([][2]int64, len(records))
	for index, record := range records {
		places[index] = [2]int64{int64(record.Partition), record.Offset}
	}
	return places, nil
}

func consume(asked worker.Asked) (any, error) {
	isolation := kgo.ReadUncommitted()
	if asked.Isolation == "read_committed" {
		isolation = kgo.ReadCommitted()
	}
	client, err := open(
		kgo.ConsumeTopics(asked.Topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(isolation), kgo.Rack(asked.Rack),
	)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return read(client, asked, func(*kgo.Record) {})
}

func read(client *kgo.Client, asked worker.Asked, seen func(*kgo.Record)) (any, error) {
	found := []worker.Got{}
	until, cancel := context.WithTimeout(context.Background(), asked.Timeout())
	defer cancel()
	for len(found) < asked.Count && until.Err() == nil {
		fetches := client.PollRecords(until, asked.Count-len(found))
		for _, each := range fetches.Errors() {
			if until.Err() == nil && lasts(each.Err) {
				return nil, kafkas(each.Err)
			}
		}
		fetches.EachRecord(func(record *kgo.Record) {
			headers := []worker.Header{}
			for _, header := range record.Headers {
				headers = append(headers, worker.Header{Name: header.Key, Value: header.Value})
			}
			seen(record)
			found = append(found, worker.Got{
				Topic: record.Topic, Partition: record.Partition, Offset: record.Offset, Key: record.Key,
				Value: record.Value, Headers: headers, Timestamp: record.Timestamp.UnixMilli(),
			})
		})
	}
	return found, nil
}

// --- groups ----------------------------------------------------------------------------------------------------------

func join(asked worker.Asked) (any, error) {
	if asked.Protocol == "consumer" {
		return nil, worker.Unsupported("the new protocol is for trial only")
	}
	made := &member{group: asked.Group, alone: asked.Alone, assigned: map[string][]int32{}, read: kadm.Offsets{}}
	options := []kgo.Opt{
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.MetadataMaxAge(time.Second), kgo.MetadataMinAge(time.Second),
	}
	if asked.Alone {
		places, err := positions(asked)
		if err != nil {
			return nil, err
		}
		options = append(options, kgo.ConsumePartitions(places))
	} else if asked.Defaults {
		options = []kgo.Opt{kgo.ConsumerGroup(asked.Group), kgo.ConsumeTopics(asked.Topics...)}
	} else {
		options = append(options, made.grouped(asked)...)
	}
	client, err := open(options...)
	made.client, members[asked.Member] = client, made
	return nil, err
}

// positions are where a consumer begins that assigns all partitions to itself.
func positions(asked worker.Asked) (map[string]map[int32]kgo.Offset, error) {
	context, cancel := soon()
	defer cancel()
	committed, err := admin.FetchOffsetsForTopics(context, asked.Group, asked.Topics...)
	places := map[string]map[int32]kgo.Offset{}
	committed.Each(func(each kadm.OffsetResponse) {
		if places[each.Topic] == nil {
			places[each.Topic] = map[int32]kgo.Offset{}
		}
		places[each.Topic][each.Partition] = kgo.NewOffset().AtStart()
		if each.At >= 0 {
			places[each.Topic][each.Partition] = kgo.NewOffset().At(each.At)
		}
	})
	return places, kafkas(err)
}

func (made *member) grouped(asked worker.Asked) []kgo.Opt {
	gone := func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
		made.lock.Lock()
		defer made.lock.Unlock()
		for topic, numbers := range lost {
			made.assigned[topic] = slices.DeleteFunc(made.assigned[topic], func(number int32) bool {
				return slices.Contains(numbers, number)
			})
		}
	}
	options := []kgo.Opt{
		kgo.ConsumerGroup(asked.Group), kgo.SessionTimeout(asked.Session()), kgo.HeartbeatInterval(asked.Session() / 10),
		kgo.OnPartitionsLost(gone),
		kgo.OnPartitionsRevoked(func(context context.Context, client *kgo.Client, lost map[string][]int32) {
			if asked.AutoCommit { // which the client does by itself only without such a function
				client.CommitUncommittedOffsets(context)
			}
			gone(context, client, lost)
		}),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, added map[string][]int32) {
			made.lock.Lock()
			defer made.lock.Unlock()
			for topic, numbers := range added {
				made.assigned[topic] = append(made.assigned[topic], numbers...)
			}
		}),
	}
	if asked.Assignor != "" {
		options = append(options, kgo.Balancers(balancers[asked.Assignor]))
	}
	if !asked.AutoCommit {
		options = append(options, kgo.DisableAutoCommit())
	}
	if asked.Instance != "" {
		options = append(options, kgo.InstanceID(asked.Instance))
	}
	if asked.Pattern != "" {
		regexp.MustCompile(asked.Pattern)
		return append(options, kgo.ConsumeRegex(), kgo.ConsumeTopics("^"+asked.Pattern))
	}
	return append(options, kgo.ConsumeTopics(asked.Topics...))
}

func poll(asked worker.Asked) (any, error) {
	one := members[asked.Member]
	return read(one.client, asked, func(record *kgo.Record) {
		one.read.AddOffset(record.Topic, record.Partition, record.Offset+1, record.LeaderEpoch)
	})
}

func assignment(asked worker.Asked) (any, error) {
	one := members[asked.Member]
	one.lock.Lock()
	defer one.lock.Unlock()
	found := [][2]any{}
	for topic, numbers := range one.assigned {
		for _, number := range numbers {
			found = append(found, [2]any{topic, number})
		}
	}
	return found, nil
}

func commit(asked worker.Asked) (any, error) {
	context, cancel := soon()
	defer cancel()
	one := members[asked.Member]
	if one.alone {
		return nil, kafkas(admin.CommitAllOffsets(context, one.group, one.read))
	}
	return nil, kafkas(one.client.CommitUncommittedOffsets(context))
}

func offsets(group, topic string) (any, error) {
	context, cancel := soon()
	defer cancel()
	committed, err := admin.FetchOffsets(context, group)
	found := map[int32]int64{}
	committed.Each(func(each kadm.OffsetResponse) {
		if each.Topic == topic && each.At >= 0 {
			found[each.Partition] = each.At
		}
	})
	return found, kafkas(err)
}

func leave(asked worker.Asked) (any, error) {
	if asked.Silent {
		return nil, worker.Unsupported("a client that is closed leaves")
	}
	members[asked.Member].client.Close()
	delete(members, asked.Member)
	return nil, nil
}

func main() {
	calls := worker.Calls{
		"hello": hello, "produce": produce, "consume": consume, "join": join, "poll": poll, "assignment": assignment,
		"commit": commit, "leave": leave, "transact": transact, "copy": copyRecords,
		"committed": func(asked worker.Asked) (any, error) {
			for until := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
				found, err := offsets(members[asked.Member].group, asked.Topic)
				if err == nil || lasts(err) || time.Now().After(until) {
					return found, err
				}
			}
		},
	}
	for name, call := range administration {
		calls["admin_"+name] = func(asked worker.Asked) (any, error) {
			context, cancel := soon()
			defer cancel()
			found, err := call(context, asked)
			return found, kafkas(err)
		}
	}
	worker.Serve(calls)
}
