package dataplane

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fencer"
	"fermata/protocol/outside"
	"fermata/vmm/descriptor"
)

// The format of messages on the data plane's socket. Both integers are little-endian.
//
//	0        4        8             8+n            8+n+m
//	+--------+--------+-------------+--------------+
//	| n u32  | m u32  | JSON, n B   | frames, m B  |
//	+--------+--------+-------------+--------------+
//
// A connection carries one request and its reply at a time. Descriptors are sent as SCM_RIGHTS
// with the first byte of a request. The first request on a connection is hello. gRPC would not do,
// because it cannot carry descriptors.
const (
	messageHeader = 8
	// maxJSON bounds a message without its frames. A thousand peers with a dozen cards
	// each take less.
	maxJSON = 4 << 20
	// maxFrames bounds the frames of one message, in bytes. The channel state of all NICs of a
	// cluster has at most fabric.DefaultTotalBytes, unless Settings.FrameBytes allows more.
	maxFrames = fabric.DefaultTotalBytes
	// maxFiles is the number of descriptors of a NIC with the most queues.
	maxFiles = kernelnet.MaxQueues
)

// protocolVersion must change whenever an older process would misunderstand a request. An agent
// that finds a process of another version ends it, unless the process can hand over.
const protocolVersion = 1

// op names a request.
type op string

// The requests. hello is the first on every connection. Without a session token it begins a
// session, which ends with that connection. With a token, it opens a connection for calls. All
// versions understand end. hand-over also takes the place of hello and must not change with the
// version; builds that lack it refuse it. The others are methods of Plane; "lives" is Clusters.
const (
	opHello        op = "hello"
	opEnd          op = "end"
	opHandOver     op = "hand-over"
	opClusters     op = "lives"
	opContinue     op = "continue-cluster"
	opRemove       op = "remove-cluster"
	opPeers        op = "set-peers"
	opStats        op = "cluster-stats"
	opJoin         op = "join"
	opLeave        op = "leave"
	opBelongs      op = "belongs"
	opInject       op = "inject"
	opUplink       op = "attach-uplink"
	opDurable      op = "durable"
	opFence        op = "fence"
	opOrders       op = "orders"
	opBeginCut     op = "begin-cut"
	opGate         op = "gate"
	opDrain        op = "drain"
	opPassCut      op = "pass-cut"
	opUngate       op = "ungate"
	opSendMarkers  op = "send-markers"
	opWaitMarkers  op = "wait-markers"
	opChannelState op = "channel-state"
	opEndCut       op = "end-cut"
	opTrace        op = "trace"
	opBeginFault   op = "begin-fault"
	opHostFault    op = "host-fault" // BeginFault with Rule.Host, which older builds would ignore
	opReadFault    op = "read-fault"
	opJoinTap      op = "join-tap" // Join with PortConfig.Kernel; its peers are the members
	opRefill       op = "refill"
	opAwaitFlush   op = "await-flush"
)

// request is a request of the agent. Each op uses the fields that correspond to the parameters of
// its method.
type request struct {
	Op op `json:"op"`

	Version  int      `json:"version,omitempty"` // for hello; for hand-over: the successor's stateVersion
	Session  string   `json:"session,omitempty"` // for hello
	Settings Settings `json:"settings,omitzero"` // for a hello that begins a session, and for hand-over
	Command  []string `json:"command,omitempty"` // for hand-over: see Config
	Faults   bool     `json:"faults,omitempty"`  // for hand-over: the successor continues injected faults
	Taps     bool     `json:"taps,omitempty"`    // for hand-over: it knows the transport kernel

	Cluster string           `json:"cluster,omitempty"`
	Network string           `json:"network,omitempty"`
	Guest   string           `json:"guest,omitempty"`
	NIC     string           `json:"nic,omitempty"`
	MAC     net.HardwareAddr `json:"mac,omitempty"`
	Gated   bool             `json:"gated,omitempty"`
	Outside outside.Policy   `json:"outside,omitempty"`
	PID     int              `json:"pid,omitempty"`
	Since   uint64           `json:"floor,omitempty"`
	Epoch   uint64           `json:"epoch,omitempty"`
	Peers   []fabric.Peer    `json:"peers,omitempty"`
	Members []string         `json:"members,omitempty"`
	For     time.Duration    `json:"for,omitempty"` // patience, limit or budget

	Output      []string `json:"output,omitempty"`       // for belongs
	OutputBytes int64    `json:"output_bytes,omitempty"` // for belongs

	Orders []fencer.Order `json:"orders,omitempty"` // for fence

	Gateway netip.Addr `json:"gateway,omitzero"` // for attach-uplink

	Rule      impair.Rule `json:"rule,omitzero"`        // for begin-fault
	CheckOnly bool        `json:"check_only,omitempty"` // for begin-fault
	ID        string      `json:"id,omitempty"`         // for read-fault
	End       bool        `json:"end,omitempty"`        // for read-fault

	Files int `json:"files,omitempty"` // number of descriptors sent with the request
}

// reply answers a request.
type reply struct {
	Error *wireError `json:"error,omitempty"`
	More  bool       `json:"more,omitempty"` // for trace: another reply follows

	Version     int    `json:"version,omitempty"`
	Session     string `json:"session,omitempty"`
	Incarnation string `json:"incarnation,omitempty"`
	PID         int    `json:"pid,omitempty"`         // for hello, end and hand-over: the data plane's PID
	FrameBytes  int64  `json:"frame_bytes,omitempty"` // for hand-over: the memory of its frames

	Clusters map[string]uint64    `json:"lives,omitempty"`
	Stats    *fabric.ClusterStats `json:"stats,omitempty"`
	Count    int                  `json:"count,omitempty"`
	Early    time.Duration        `json:"early,omitempty"` // for gate
	Cards    []recordedCard       `json:"cards,omitempty"`
	Events   []event              `json:"events,omitempty"`
	Lost     uint64               `json:"lost,omitempty"`
	Orders   []fencer.Order       `json:"orders,omitempty"`
	Fault    *impair.Report       `json:"fault,omitempty"`
}

// recordedCard names the NIC to which the next Bytes of the reply's frames belong.
type recordedCard struct {
	fabric.PortKey
	Bytes int `json:"bytes"` // length of the NIC's frames as encoded by fabric.EncodeFrames
}

// event is a fabric.Traced whose data is sent separately: it is the next Bytes of the reply's
// frames.
type event struct {
	fabric.Traced
	Bytes int `json:"bytes,omitempty"`
}

// codes lists the errors that callers distinguish with errors.Is, with their names on the wire.
var codes = []struct {
	name string
	err  error
}{
	{"undrained", fabric.ErrUndrained}, {"not-gated", fabric.ErrNotGated}, {"not-drained", fabric.ErrNotDrained},
	{"stale", fabric.ErrStale}, {"orphan", fabric.ErrOrphan}, {"not-cut", fabric.ErrNotCut},
	{"channel-full", fabric.ErrChannelFull}, {"channels-open", fabric.ErrChannelsOpen},
	{"unknown-cluster", fabric.ErrUnknownCluster}, {"unknown-network", fabric.ErrUnknownNetwork}, {"unknown-nic", fabric.ErrUnknownNIC},
	{"exists", fabric.ErrExists}, {"closed", fabric.ErrClosed}, {"malformed", fabric.ErrMalformed},
	{"overrun", fabric.ErrOverrun},
	{"other-settings", errOtherSettings}, {"other-version", errOtherVersion},
	{"too-large", errTooLarge}, {"same-build", errSameBuild}, {"fault-refused", impair.ErrRefused},
}

// wireError is an error as it is sent to the agent. Its codes make errors.Is work there.
type wireError struct {
	Text  string   `json:"text"`
	Codes []string `json:"codes,omitempty"`
}

func wireErrorOf(err error) *wireError {
	if err == nil {
		return nil
	}
	w := &wireError{Text: err.Error()}
	for _, c := range codes {
		if errors.Is(err, c.err) {
			w.Codes = append(w.Codes, c.name)
		}
	}
	return w
}

func (e *wireError) Error() string { return e.Text }

func (e *wireError) Is(target error) bool {
	for _, c := range codes {
		if c.err != target {
			continue
		}
		for _, name := range e.Codes {
			if name == c.name {
				return true
			}
		}
	}
	return false
}

// conn is one connection.
//
// Concurrency: one reader, one writer.
type conn struct {
	unix  *net.UnixConn
	in    *bufio.Reader
	files []*os.File // received descriptors that takeFiles has not returned yet; owned by the reader
}

func newConn(u *net.UnixConn) *conn {
	c := &conn{unix: u}
	c.in = bufio.NewReaderSize(c, 64<<10)
	return c
}

// Read implements io.Reader for in. It keeps the descriptors that arrive with the data.
func (c *conn) Read(p []byte) (int, error) {
	oob := make([]byte, unix.CmsgSpace(4*maxFiles))
	n, oobn, flags, _, err := c.unix.ReadMsgUnix(p, oob)
	if oobn > 0 {
		files, ferr := parseFiles(oob[:oobn])
		c.files = append(c.files, files...)
		err = errors.Join(err, ferr)
	}
	switch {
	case err != nil:
		return max(n, 0), err
	case flags&unix.MSG_CTRUNC != 0 || len(c.files) > maxFiles:
		return n, errors.New("too many descriptors")
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}

func parseFiles(oob []byte) ([]*os.File, error) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return nil, fmt.Errorf("receive descriptors: %w", err)
	}
	var files []*os.File
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		if err != nil {
			return files, fmt.Errorf("receive descriptors: %w", err)
		}
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "from agent"))
		}
	}
	return files, nil
}

// read reads one message into v. The caller owns the returned frames.
func (c *conn) read(v any) (frames []byte, err error) {
	var h [messageHeader]byte
	if _, err := io.ReadFull(c.in, h[:]); err != nil {
		return nil, err
	}
	n, m := binary.LittleEndian.Uint32(h[:]), binary.LittleEndian.Uint32(h[4:])
	if n > maxJSON || m > maxFrames {
		return nil, fmt.Errorf("read message: %d bytes of JSON and %d of frames, limits %d and %d", n, m, maxJSON, maxFrames)
	}
	text, err := readAll(c.in, n)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, v); err != nil {
		return nil, fmt.Errorf("decode message: %w", err)
	}
	if m == 0 {
		return nil, nil
	}
	return readAll(c.in, m)
}

// readAll reads n bytes. It allocates memory only as data arrives.
func readAll(r io.Reader, n uint32) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(n)))
	if err == nil && len(b) < int(n) {
		err = io.ErrUnexpectedEOF
	}
	return b, err
}

// takeFiles returns the descriptors that came with the last message. The caller owns them.
func (c *conn) takeFiles() []*os.File {
	files := c.files
	c.files = nil
	return files
}

// errTooLarge means that a message exceeds maxJSON or maxFrames.
var errTooLarge = errors.New("message is too large")

// write writes one message. The caller keeps ownership of files.
//
// On error errTooLarge: nothing was written, and the connection can still be used.
func (c *conn) write(v any, frames []byte, files ...*os.File) error {
	text, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode message: %w", err)
	}
	if len(text) > maxJSON || len(frames) > maxFrames {
		return fmt.Errorf("%w: %d bytes of JSON and %d of frames, limits %d and %d", errTooLarge, len(text), len(frames), maxJSON, maxFrames)
	}
	b := make([]byte, 0, messageHeader+len(text))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(text)))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(frames)))
	b = append(b, text...)
	if len(files) > 0 {
		n := 0
		err := withDescriptors(files, nil, func(fds []int) (err error) {
			n, _, err = c.unix.WriteMsgUnix(b, unix.UnixRights(fds...), nil)
			return err
		})
		if err != nil {
			return fmt.Errorf("send descriptors: %w", err)
		}
		b = b[n:]
	}
	bufs := net.Buffers{b, frames}
	_, err = bufs.WriteTo(c.unix)
	return err
}

// withDescriptors calls f with the descriptors of files, appended to fds. They stay open until f
// returns.
func withDescriptors(files []*os.File, fds []int, f func([]int) error) error {
	if len(files) == 0 {
		return f(fds)
	}
	return descriptor.With(files[0], func(fd int) error { return withDescriptors(files[1:], append(fds, fd), f) })
}

// close closes the connection. It may be called by any goroutine. The garbage collector closes
// received descriptors that takeFiles has not returned.
func (c *conn) close() {
	_ = c.unix.Close() // the reader notices
}

// checkPeer returns an error if the process at the other end runs as another user.
func (c *conn) checkPeer() error {
	cred, err := descriptor.Peer(c.unix)
	if err != nil {
		return fmt.Errorf("read the credentials of the peer: %w", err)
	}
	if int(cred.Uid) != os.Geteuid() {
		return fmt.Errorf("process %d runs as user %d, want user %d", cred.Pid, cred.Uid, os.Geteuid())
	}
	return nil
}
