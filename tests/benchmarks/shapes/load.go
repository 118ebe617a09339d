// Load in the shapes that services have, for any Kafka-compatible cluster. bench_shapes.py builds and runs it.
//
//	load SHAPE BOOTSTRAP TOPIC [ARGUMENT...]
//
// A measured shape warms up, prints "measuring", and runs until its standard input is closed. Then it prints one JSON
// object with the latency of each operation in milliseconds, and the number of failed operations.
// The topic must exist. All writes use acks=all and an idempotent producer.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	warmUp             = 3 * time.Second // after each client has completed its first operation
	recordBytes        = 200
	historyRecordBytes = 10_000
	offsetsPerCommit   = 50
)

var (
	seeds     []string
	topic     string
	mutex     sync.Mutex
	latencies = []float64{}
	failures  atomic.Int64
	measuring atomic.Bool
	ctx       = context.Background()
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func newClient(options ...kgo.Opt) *kgo.Client {
	defaults := []kgo.Opt{
		kgo.SeedBrokers(seeds...),
		kgo.DefaultProduceTopic(topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.DisableClientMetrics(),
	}
	client, err := kgo.NewClient(append(defaults, options...)...)
	check(err)
	return client
}

func sample(latency time.Duration, err error) {
	if !measuring.Load() {
		return
	}
	if err != nil {
		failures.Add(1)
		return
	}
	mutex.Lock()
	latencies = append(latencies, latency.Seconds()*1000)
	mutex.Unlock()
}

// newRecord returns a record with a random key. Its value begins with the time in nanoseconds.
func newRecord(created time.Time) *kgo.Record {
	value := make([]byte, recordBytes)
	binary.BigEndian.PutUint64(value, uint64(created.UnixNano()))
	return &kgo.Record{Key: []byte(strconv.Itoa(rand.Intn(1_000_000))), Value: value}
}

// A worker is one client. It calls ready after each operation that it has completed.
type worker func(index int, ready func())

// producer sends at a fixed rate (an open loop).
func producer(rate int, linger time.Duration, sampleAcks bool) worker {
	return func(_ int, ready func()) {
		client := newClient(kgo.ProducerLinger(linger), kgo.MaxBufferedRecords(1_000_000))
		started := time.Now()
		for sent := 0; ; time.Sleep(500 * time.Microsecond) {
			for due := int(time.Since(started).Seconds() * float64(rate)); sent < due; sent++ {
				now := time.Now()
				client.Produce(ctx, newRecord(now), func(_ *kgo.Record, err error) {
					ready()
					if sampleAcks || err != nil {
						sample(time.Since(now), err)
					}
				})
			}
		}
	}
}

// consumer reads new records, and samples their end-to-end latency.
func consumer(_ int, ready func()) {
	client := newClient(kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	for {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { sample(0, err) })
		fetches.EachRecord(func(record *kgo.Record) {
			ready()
			sample(time.Since(time.Unix(0, int64(binary.BigEndian.Uint64(record.Value)))), nil)
		})
	}
}

// closedLoop repeats a request as soon as its response has arrived.
func closedLoop(ready func(), request func() error) {
	for {
		started := time.Now()
		err := request()
		ready()
		sample(time.Since(started), err)
	}
}

func synchronousProducer(_ int, ready func()) {
	client := newClient(kgo.ProducerLinger(0))
	closedLoop(ready, func() error { return client.ProduceSync(ctx, newRecord(time.Now())).FirstErr() })
}

func committer(index int, ready func()) {
	admin, offset := kadm.NewClient(newClient()), int64(0)
	closedLoop(ready, func() error {
		offset++
		return commit(admin, fmt.Sprint(topic, "-", index), 1, offset)
	})
}

func commit(admin *kadm.Client, group string, partitions int32, offset int64) error {
	var offsets kadm.Offsets
	for partition := range partitions {
		offsets.AddOffset(topic, partition, offset, -1)
	}
	return admin.CommitAllOffsets(ctx, group, offsets)
}

type workers struct {
	count int
	run   worker
}

func measure(all ...workers) {
	var starting sync.WaitGroup
	for _, kind := range all {
		for index := range kind.count {
			starting.Add(1)
			go kind.run(index, sync.OnceFunc(starting.Done))
		}
	}
	starting.Wait()
	time.Sleep(warmUp)
	fmt.Println("measuring")
	measuring.Store(true)
	_, err := io.ReadAll(os.Stdin)
	check(err)
	measuring.Store(false)
	mutex.Lock()
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"latencies": latencies, "failures": failures.Load()}))
}

func fillHistory(megabytes int) {
	client, value := newClient(kgo.ProducerLinger(20*time.Millisecond)), make([]byte, historyRecordBytes)
	for range megabytes * 1_000_000 / historyRecordBytes {
		client.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(ctx))
}

func replayHistory(megabytes int) {
	client := newClient(kgo.ConsumeTopics(topic))
	for left := megabytes * 1_000_000 / historyRecordBytes; left > 0; {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		left -= fetches.NumRecords()
	}
}

// fillOffsets commits the offsets 1 to last for each group.
func fillOffsets(last int, groups []string) {
	var running sync.WaitGroup
	for _, group := range groups {
		running.Go(func() {
			admin := kadm.NewClient(newClient())
			for offset := range last {
				check(commit(admin, group, offsetsPerCommit, int64(offset+1)))
			}
		})
	}
	running.Wait()
}

// awaitOffset returns when the group's coordinator responds, and checks the offset.
func awaitOffset(last int, group string) {
	backoff := func(int) time.Duration { return 20 * time.Millisecond }
	admin := kadm.NewClient(newClient(kgo.RetryBackoffFn(backoff)))
	offsets, err := admin.FetchOffsets(ctx, group)
	for ; err != nil; offsets, err = admin.FetchOffsets(ctx, group) { // until the caller's timeout
		time.Sleep(backoff(0))
	}
	if found, _ := offsets.Lookup(topic, 0); found.At != int64(last) {
		panic(fmt.Sprint("the committed offset is ", found.At, ", not ", last))
	}
}

func amount() int {
	value, err := strconv.Atoi(os.Args[4])
	check(err)
	return value
}

func main() {
	seeds, topic = strings.Split(os.Args[2], ","), os.Args[3]
	switch os.Args[1] {
	case "requests":
		measure(workers{200, synchronousProducer})
	case "single":
		measure(workers{1, synchronousProducer})
	case "spread":
		measure(workers{1, producer(2000, 0, true)})
	case "wide":
		measure(workers{4, producer(5000, 5*time.Millisecond, false)}, workers{1, consumer})
	case "fanout":
		measure(workers{1, producer(500, 0, false)}, workers{50, consumer})
	case "quiet":
		measure(workers{1, producer(100, 0, false)}, workers{5, consumer})
	case "quiet-producer": // for the consumers of another client
		measure(workers{1, producer(100, 0, false)})
	case "commits":
		measure(workers{30, committer})
	case "steady":
		measure(workers{1, producer(500, 0, true)})
	case "fill-history": // MEGABYTES
		fillHistory(amount())
	case "replay-history": // MEGABYTES
		replayHistory(amount())
	case "fill-offsets": // LAST GROUP...
		fillOffsets(amount(), os.Args[5:])
	case "await-offset": // LAST GROUP
		awaitOffset(amount(), os.Args[5])
	default:
		panic("unknown shape " + os.Args[1])
	}
}
