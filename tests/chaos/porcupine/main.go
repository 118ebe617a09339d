// Judges a history of the workload "keys" with Porcupine, a linearizability checker that is not ours.
//
//	go -C tests/chaos/porcupine run . "$PWD/store/proc/keys/1/history.jsonl"
//
// It prints the verdict as JSON, and exits with 0 only if the history is linearizable. Each key of the topics
// "registers" and "ledger" is a register that holds its newest record. The topic "expiring" is left to
// tests/chaos/checkers/keys.py, which also describes the operations.
package main

import (
	"encoding/json"
	"io"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	noOffset      = -1
	unknownOffset = -2 // of a write without a response, until another response shows it
	timeoutPerKey = time.Minute
)

// A tombstone has the empty value.
type record struct {
	offset int64
	value  string
}

var noRecord = record{noOffset, ""}

// One line of a history: the beginning or the end of an operation.
type event struct {
	Index   int64
	Process int
	Type    string
	F       string
	Value   struct {
		Topic, Key string
		Records    [][2]any
		Values     []string
		After      any // an offset, "new", or nil for a plain send
		Conflict   bool
		Offset     *int64
	}
}

func holds(after any, newest record) bool {
	switch condition := after.(type) {
	case float64:
		return newest.offset == int64(condition)
	case string:
		return newest.value == ""
	}
	return true
}

// shown returns the record that a response names.
func shown(end event) record {
	if records := end.Value.Records; len(records) > 0 {
		value, _ := records[len(records)-1][1].(string)
		return record{int64(records[len(records)-1][0].(float64)), value}
	}
	if end.Value.Offset != nil {
		return record{*end.Value.Offset, ""}
	}
	return noRecord
}

// apply returns whether an operation can end like this, and the register after it.
func apply(newest record, end event) (bool, record) {
	response, call := shown(end), end.Value
	if end.F == "key-write" && !call.Conflict {
		value := call.Values[len(call.Values)-1]
		if end.Type == "ok" {
			return holds(call.After, newest) && response.offset > newest.offset, record{response.offset, value}
		}
		if holds(call.After, newest) {
			return true, record{unknownOffset, value}
		}
		return true, newest
	}
	if end.F == "key-get" && response == noRecord {
		return newest.value == "", newest
	}
	if newest.offset == unknownOffset && response != noRecord {
		newest.offset = response.offset
	}
	if call.Conflict {
		return newest.offset == response.offset && !holds(call.After, newest), newest
	}
	return newest == response, newest
}

var register = porcupine.Model{
	Init: func() any { return noRecord },
	Step: func(state, _, output any) (bool, any) {
		newest, end := state.(record), output.(event)
		ok, next := apply(newest, end)
		if !ok && newest.value == "" { // compaction may have removed the tombstone from this leader's log
			if ok, next = apply(noRecord, end); next == noRecord {
				next = newest
			}
		}
		return ok, next
	},
}

// operationsOf returns the operations of each key. A write without a response lasts for ever.
func operationsOf(history io.Reader) map[string][]porcupine.Operation {
	keys, begun := map[string][]porcupine.Operation{}, map[int]event{}
	add := func(begin, end event) {
		key := begin.Value.Topic + "/" + begin.Value.Key
		if end.Type == "ok" {
			keys[key] = append(keys[key], porcupine.Operation{Call: begin.Index, Output: end, Return: end.Index})
		} else if end.Type != "fail" && end.F == "key-write" {
			keys[key] = append(keys[key], porcupine.Operation{Call: begin.Index, Output: end, Return: math.MaxInt64})
		}
	}
	for decoder := json.NewDecoder(history); decoder.More(); {
		var next event
		if err := decoder.Decode(&next); err != nil {
			log.Fatal(err)
		}
		if next.Value.Key == "" || next.Value.Topic == "expiring" {
			continue
		}
		if next.Type == "invoke" {
			begun[next.Process] = next
		} else {
			add(begun[next.Process], next)
			delete(begun, next.Process)
		}
	}
	for _, begin := range begun {
		add(begin, begin)
	}
	return keys
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("give the path of a history.jsonl")
	}
	history, err := os.Open(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	keys, operations, rejected := operationsOf(history), 0, map[string]porcupine.CheckResult{}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		operations += len(keys[key])
		if result := porcupine.CheckOperationsTimeout(register, keys[key], timeoutPerKey); result != porcupine.Ok {
			rejected[key] = result
		}
	}
	verdict := map[string]any{"keys": len(keys), "operations": operations, "rejected": rejected}
	if err := json.NewEncoder(os.Stdout).Encode(verdict); err != nil || len(rejected) > 0 || operations == 0 {
		os.Exit(1)
	}
}
