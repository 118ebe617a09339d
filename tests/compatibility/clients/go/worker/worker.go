// Package worker is the loop of the workers in Go: a line of JSON in, a call, a line out (README.md).
package worker

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"os"
	"runtime/debug"
	"strings"
	"time"
)

// Unsupported says that the client has no such call.
type Unsupported string

func (why Unsupported) Error() string { return string(why) }

// Failed is an error with Kafka's number.
type Failed struct {
	Code    int16
	Name    string
	Message string
}

func (failed Failed) Error() string { return failed.Name + ": " + failed.Message }

// Header is a pair in JSON.
type Header struct {
	Name  string
	Value []byte
}

func (header Header) MarshalJSON() ([]byte, error) {
	return json.Marshal([]any{header.Name, header.Value})
}

func (header *Header) UnmarshalJSON(data []byte) error {
	return json.Unmarshal(data, &[]any{&header.Name, &header.Value})
}

// Record is one to send. What is absent is nil.
type Record struct {
	Key       []byte
	Value     []byte
	Headers   []Header
	Timestamp *int64
	Partition *int32
}

// Got is one that was read.
type Got struct {
	Topic     string   `json:"topic"`
	Partition int32    `json:"partition"`
	Offset    int64    `json:"offset"`
	Key       []byte   `json:"key"`
	Value     []byte   `json:"value"`
	Headers   []Header `json:"headers"`
	Timestamp int64    `json:"timestamp"`
}

// Asked has the fields of all commands.
type Asked struct {
	Login                                                             *Login
	Do, Call, Servers, Topic, Codec, Acks, Keep, Isolation, Rack      string
	Member, Group, Assignor, Protocol, Instance, Pattern, Name, Value string
	Idempotent                                                        *bool
	LingerMs                                                          *int    `json:"linger_ms"`
	TimeoutS                                                          float64 `json:"timeout_s"`
	SessionMs                                                         int     `json:"session_ms"`
	AutoCommit                                                        bool    `json:"auto_commit"`
	Later, Silent, Alone, Defaults                                    bool
	ID, To, Interface                                                 string
	Commits                                                           bool
	Values                                                            [][]byte
	Records                                                           []Record
	Topics                                                            []string
	Configs                                                           map[string]string
	Count                                                             int
	Partitions, Partition                                             int32
	Replicas                                                          int16
	Offset, Timestamp                                                 int64
}

// Login is how a secured cluster is entered: by SASL and TLS.
type Login struct{ User, Password, CA string }

// TLS trusts the cluster's CA.
func (login Login) TLS() *tls.Config {
	pem, err := os.ReadFile(login.CA)
	if err != nil {
		panic(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: trusted}
}

// IsIdempotent tells whether the producer is to be one: if nothing else is said, and only with all acknowledgements.
func (asked Asked) IsIdempotent() bool {
	return (asked.Idempotent == nil || *asked.Idempotent) && asked.WantsAll()
}

// WantsAll tells whether all replicas are to acknowledge.
func (asked Asked) WantsAll() bool { return asked.Acks == "" || asked.Acks == "all" }

// Session is the session timeout.
func (asked Asked) Session() time.Duration {
	if asked.SessionMs == 0 {
		return 10 * time.Second
	}
	return time.Duration(asked.SessionMs) * time.Millisecond
}

// Timeout is how long a read may take.
func (asked Asked) Timeout() time.Duration {
	return time.Duration(asked.TimeoutS * float64(time.Second))
}

// Version returns the release of a module with which the worker was built.
func Version(path string) string {
	info, _ := debug.ReadBuildInfo()
	for _, module := range info.Deps {
		if module.Path == path {
			return strings.TrimPrefix(module.Version, "v")
		}
	}
	panic(path + " is no dependency")
}

// Calls are a client's, by the names of README.md. Those of `admin` begin with "admin_".
type Calls map[string]func(Asked) (any, error)

// Serve answers until the input ends.
func Serve(calls Calls) {
	in, out := bufio.NewReader(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		line, err := in.ReadBytes('\n')
		if err != nil {
			os.Exit(0)
		}
		if err := out.Encode(answer(calls, line)); err != nil {
			panic(err)
		}
	}
}

func answer(calls Calls, line []byte) map[string]any {
	var asked Asked
	if err := json.Unmarshal(line, &asked); err != nil {
		return failure(err)
	}
	name := asked.Do
	if name == "admin" {
		name = "admin_" + asked.Call
	}
	call, known := calls[name]
	if !known {
		return map[string]any{"unsupported": name}
	}
	found, err := call(asked)
	if err != nil {
		return failure(err)
	}
	if found == nil {
		found = map[string]any{}
	}
	return map[string]any{"ok": found}
}

func failure(err error) map[string]any {
	var unsupported Unsupported
	if errors.As(err, &unsupported) {
		return map[string]any{"unsupported": string(unsupported)}
	}
	said := map[string]any{"code": nil, "name": "error", "message": err.Error()}
	var failed Failed
	if errors.As(err, &failed) {
		said = map[string]any{"code": failed.Code, "name": failed.Name, "message": failed.Message}
	}
	return map[string]any{"error": said}
}
