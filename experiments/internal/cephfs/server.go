package cephfs

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"
)

// server is the name of the metadata server.
const server = "mds.a"

// ask sends a command to the admin socket of a process, and decodes the answer unless into is nil. A request ends with
// a zero byte, and an answer begins with its length (src/common/admin_socket.cc).
func (fs *FS) ask(name string, command map[string]any, into any) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("ask %s for %q: %w", name, command["prefix"], err)
		}
	}()
	request, err := json.Marshal(command)
	if err != nil {
		return err
	}
	conn, err := net.Dial("unix", fs.path(name+".sock"))
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(budget)); err != nil {
		return err
	}
	if _, err := conn.Write(append(request, 0)); err != nil {
		return err
	}
	var length uint32
	if err := binary.Read(conn, binary.BigEndian, &length); err != nil {
		return err
	}
	answer, err := io.ReadAll(io.LimitReader(conn, int64(length)))
	if err != nil || into == nil {
		return err
	}
	return json.Unmarshal(answer, into)
}

func (fs *FS) awaitServer(ctx context.Context) error {
	return fs.await(ctx, server, func() error {
		var status struct{ State string }
		if err := fs.ask(server, map[string]any{"prefix": "status"}, &status); err != nil || status.State == "up:active" {
			return err
		}
		return fmt.Errorf("its state is %s", status.State)
	})
}

// FreezeServer makes the metadata server hang until thaw is called.
func (fs *FS) FreezeServer() (thaw func() error, err error) {
	p := fs.process(server)
	return func() error { return p.Signal(syscall.SIGCONT) }, p.Signal(syscall.SIGSTOP)
}

// KillServer kills the metadata server, which forgets all that is not in its journal. revive starts another, and
// returns when that serves.
func (fs *FS) KillServer() (revive func(context.Context) error) {
	fs.process(server).kill()
	return func(ctx context.Context) error {
		if err := fs.startDaemon("mds", "a"); err != nil {
			return err
		}
		return fs.awaitServer(ctx)
	}
}

// Requests counts the requests of clients by their type, such as "lookup".
type Requests map[string]int

// Total returns the number of all requests.
func (r Requests) Total() (total int) {
	for _, n := range r {
		total += n
	}
	return total
}

func (r Requests) String() string {
	var types []string
	for _, name := range slices.Sorted(maps.Keys(r)) {
		types = append(types, fmt.Sprint(r[name], " ", name))
	}
	return fmt.Sprintf("%d (%s)", r.Total(), strings.Join(types, ", "))
}

// Count returns the requests that reach the metadata server while work runs. The server's log names each of them.
func (fs *FS) Count(work func() error) (Requests, error) {
	for _, command := range []map[string]any{
		{"prefix": "config set", "var": "debug_mds", "val": []string{"4"}},
		{"prefix": "perf reset", "var": "mds_server"},
	} {
		if err := fs.ask(server, command, nil); err != nil {
			return nil, err
		}
	}
	if err := work(); err != nil {
		return nil, err
	}
	var dump struct {
		Server map[string]json.RawMessage `json:"mds_server"`
	}
	if err := fs.ask(server, map[string]any{"prefix": "perf dump"}, &dump); err != nil {
		return nil, err
	}
	return requestsIn(dump.Server)
}

// requestsIn reads the server's counters (Server::create_logger in src/mds/Server.cc). Those of the types count
// answers, so a request that still waits is among the "other" ones.
func requestsIn(counters map[string]json.RawMessage) (Requests, error) {
	var all int
	if err := json.Unmarshal(counters["handle_client_request"], &all); err != nil {
		return nil, fmt.Errorf("counter handle_client_request: %w", err)
	}
	r := Requests{}
	for counter, value := range counters {
		name, ofType := strings.CutPrefix(counter, "req_")
		if !ofType {
			continue
		}
		var latency struct{ AvgCount int }
		if err := json.Unmarshal(value, &latency); err != nil {
			return nil, fmt.Errorf("counter %s: %w", counter, err)
		}
		if latency.AvgCount > 0 {
			r[strings.TrimSuffix(name, "_latency")] = latency.AvgCount
		}
	}
	if other := all - r.Total(); other > 0 {
		r["other"] = other
	}
	return r, nil
}
