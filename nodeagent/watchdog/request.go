package watchdog

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"time"

	"fermata/vmm/uffd"
)

// maxLine bounds one request. A path has at most 4,096 bytes (PATH_MAX), and JSON needs up to six
// bytes for each.
const maxLine = 32 << 10

// verb says what a request asks for.
type verb string

const (
	doHold    verb = "hold"    // resume the guest behind Socket after Budget
	doRelease verb = "release" // cancel the hold of Socket
	doWatch   verb = "watch"   // revoke the tracking of Ranges if the agent hangs
	doUnwatch verb = "unwatch" // cancel the watch with ID
	doBeat    verb = "beat"    // the agent does not hang
)

// request is one line of JSON on the pipe. It has no version, because an agent and its watchdog are
// always the same build (see Command).
type request struct {
	Do     verb          `json:"do"`
	Socket string        `json:"socket,omitempty"`
	Budget time.Duration `json:"budget_ns,omitempty"`
	ID     int           `json:"id,omitempty"`
	FD     int           `json:"fd"` // the agent's monitor connection or userfaultfd; -1: none
	Ranges []uffd.Range  `json:"ranges,omitempty"`
}

// line encodes the request.
func (r request) line() ([]byte, error) {
	b, err := json.Marshal(r)
	if err != nil {
		return nil, fmt.Errorf("encode watchdog request: %w", err)
	}
	if len(b) >= maxLine {
		return nil, fmt.Errorf("watchdog request %s has %d bytes, limit %d", r.Do, len(b), maxLine-1)
	}
	return append(b, '\n'), nil
}

// readRequests sends the requests that it reads from r to requests, and closes the channel when r
// ends.
func readRequests(r io.Reader, requests chan<- request) error {
	defer close(requests)
	s := bufio.NewScanner(r)
	s.Buffer(nil, maxLine)
	for s.Scan() {
		var req request
		if err := json.Unmarshal(s.Bytes(), &req); err != nil {
			return fmt.Errorf("decode watchdog request %.80q: %w", s.Bytes(), err)
		}
		requests <- req
	}
	return s.Err()
}
