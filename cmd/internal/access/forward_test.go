package access

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/internal/tcpend"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/login"
)

// portRig serves Attach as an agent does. Its guest is a listener on loopback.
type portRig struct {
	api.UnimplementedOperatorServer
	t       *testing.T
	op      api.OperatorClient
	service *net.TCPListener
	local   *net.TCPListener // for Forward.Serve
	failed  chan error
	keys    login.Keys

	// Tests may set these before they connect:
	piped    chan pipeConn // gets the guest's end of each connection, which then has no buffer
	oldAgent bool
}

// pipeConn is an attach.Duplex without buffers.
type pipeConn struct {
	net.Conn
	out net.Conn
}

func (c pipeConn) Write(p []byte) (int, error) { return c.out.Write(p) }
func (c pipeConn) CloseWrite() error           { return c.out.Close() }
func (c pipeConn) Close() error                { return errors.Join(c.Conn.Close(), c.out.Close()) }

func newPortRig(t *testing.T) *portRig {
	r := &portRig{t: t, failed: make(chan error, 16), keys: login.Keys{User: "root", Secret: login.NewSecret()}}
	r.service, r.local = r.listen(), r.listen()
	r.must(r.service.SetDeadline(time.Now().Add(time.Minute)))
	l, server := r.listen(), grpc.NewServer(append(faultgrpc.ServerOptions(), grpc.WaitForHandlers(true))...)
	api.RegisterOperatorServer(server, r)
	go func() { _ = server.Serve(l) }() // it ends with Stop
	t.Cleanup(server.Stop)
	r.call(l.Addr().String())
	return r
}

// call makes a server the rig's coordinator.
func (r *portRig) call(address string) {
	conn, err := grpc.NewClient(address,
		append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	r.must(err)
	r.t.Cleanup(func() { r.must(conn.Close()) })
	r.op = api.NewOperatorClient(conn)
}

func (r *portRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *portRig) listen() *net.TCPListener {
	l, err := Forward{Local: "127.0.0.1:0"}.Listen()
	r.must(err)
	r.t.Cleanup(func() { _ = l.Close() }) // its server may have closed it
	return l
}

func (r *portRig) Attach(stream attach.Stream) error {
	if _, err := attach.Target(stream); err != nil {
		return err
	}
	guest, err := r.dialGuest()
	if err != nil {
		return err
	}
	if err := stream.Send(&api.AttachReply{Keys: r.keys.Marshal(), TakesEnd: !r.oldAgent}); err != nil {
		return errors.Join(err, guest.Close())
	}
	return attach.Serve(stream.Context(), stream, guest)
}

func (r *portRig) dialGuest() (attach.Duplex, error) {
	if r.piped != nil {
		var near, far pipeConn
		near.Conn, far.out = net.Pipe()
		far.Conn, near.out = net.Pipe()
		r.piped <- far
		return near, nil
	}
	guest, err := net.DialTCP("tcp", nil, r.service.Addr().(*net.TCPAddr))
	if err != nil {
		return nil, err
	}
	return tcpend.New(guest), nil
}

// forward serves the local port until stop is called, or the test ends.
func (r *portRig) forward() (stop func()) { return r.serve(Forward{Port: 80}) }

func (r *portRig) serve(f Forward) (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var serving sync.WaitGroup
	serving.Go(func() {
		ports := NewPorts(r.op, Guest{"demo", "a"}, "")
		if err := errors.Join(f.Serve(ctx, ports, r.local, func(err error) { r.failed <- err }), ports.Close()); err != nil {
			r.t.Error(err)
		}
	})
	r.t.Cleanup(serving.Wait)
	return cancel
}

func (r *portRig) limited(conn *net.TCPConn, err error) *net.TCPConn {
	r.t.Helper()
	r.must(err)
	r.must(conn.SetDeadline(time.Now().Add(time.Minute)))
	r.t.Cleanup(func() { _ = conn.Close() }) // the test may have closed it
	return conn
}

func (r *portRig) client() *net.TCPConn {
	return r.limited(net.DialTCP("tcp", nil, r.local.Addr().(*net.TCPAddr)))
}

func (r *portRig) guest() *net.TCPConn { return r.limited(r.service.AcceptTCP()) }

// connect returns both ends of a forwarded connection, over which a byte has gone.
func (r *portRig) connect() (client, guest *net.TCPConn) {
	r.t.Helper()
	client, guest = r.client(), r.guest()
	_, err := io.WriteString(client, "?")
	r.must(err)
	_, err = guest.Read(make([]byte, 1))
	r.must(err)
	return client, guest
}

func (r *portRig) breakOff(conn *net.TCPConn, lastWords string) {
	r.t.Helper()
	_, err := io.WriteString(conn, lastWords)
	r.must(errors.Join(err, conn.SetLinger(0), conn.Close()))
}

func (r *portRig) wantReset(conn io.Reader, after string) {
	r.t.Helper()
	if got, err := io.ReadAll(conn); string(got) != after || !errors.Is(err, syscall.ECONNRESET) {
		r.t.Errorf("read %q, %v; want %q, and a reset", got, err, after)
	}
}

func (r *portRig) nextFailure() error {
	select {
	case err := <-r.failed:
		return err
	case <-time.After(time.Minute):
		return errors.New("no failure was reported")
	}
}

func TestForward_PassesOnResetsAfterTheirData(t *testing.T) {
	r := newPortRig(t)
	stop := r.forward()
	client, guest := r.connect()
	r.breakOff(client, "half a request")
	r.wantReset(guest, "half a request")

	client, guest = r.connect()
	r.breakOff(guest, "half an answer")
	r.wantReset(client, "half an answer")
	if err := r.nextFailure(); fault.ClassOf(err) != fault.Unknown || !strings.Contains(err.Error(), "has reset") {
		t.Errorf("reported %v, want the guest's reset", err)
	}

	client, guest = r.connect()
	stop()
	r.wantReset(client, "")
	r.wantReset(guest, "")
}

func TestForward_StopsASenderWhosePeerHasClosed(t *testing.T) {
	r := newPortRig(t)
	r.forward()
	for _, guestCloses := range []bool{true, false} {
		sender, closer := r.connect()
		if !guestCloses {
			sender, closer = closer, sender
		}
		r.must(closer.Close())
		_, err := io.ReadAll(sender)
		r.must(err)
		for err == nil {
			_, err = sender.Write(make([]byte, 32<<10))
		}
		if !errors.Is(err, syscall.EPIPE) {
			t.Errorf("the guest closes: %t; write: %v, want %v", guestCloses, err, syscall.EPIPE)
		}
	}
}

func TestForward_DeliversAnUploadWhoseClientHasClosed(t *testing.T) {
	r := newPortRig(t)
	r.piped = make(chan pipeConn, 1)
	r.forward()
	client := r.client()
	guest := <-r.piped
	limit := time.Now().Add(time.Minute)
	_, err := io.WriteString(client, "upload")
	r.must(errors.Join(err, client.Close(), guest.SetDeadline(limit), guest.out.SetDeadline(limit)))
	_, err = guest.Write(make([]byte, 32<<20)) // more than the buffers take, so some of it meets the closed socket
	r.must(err)
	if got, err := io.ReadAll(guest); string(got) != "upload" || err != nil {
		t.Errorf("read %q, %v; want the upload", got, err)
	}
	for err == nil {
		_, err = io.WriteString(guest, "anybody there?")
	}
	if !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("write: %v, want a closed connection", err)
	}
}

func TestForward_CarriesHalfClosedConnectionsToAnyAgent(t *testing.T) {
	for _, old := range []bool{false, true} {
		r := newPortRig(t)
		r.oldAgent = old
		r.forward()
		r.wantBothEnds(r.connect())
	}
}

// wantBothEnds has first send some words and their end, and then second.
func (r *portRig) wantBothEnds(first, second *net.TCPConn) {
	r.t.Helper()
	for range 2 {
		_, err := io.WriteString(first, "all of it")
		r.must(errors.Join(err, first.CloseWrite()))
		if got, err := io.ReadAll(second); string(got) != "all of it" || err != nil {
			r.t.Errorf("read %q, %v; want all, and its end", got, err)
		}
		first, second = second, first
	}
}

func TestForward_OutlastsALackOfDescriptors(t *testing.T) {
	r := newPortRig(t)
	client := r.client()
	var limit unix.Rlimit
	r.must(unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	r.must(unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}))
	r.forward()
	err := r.nextFailure()
	r.must(unix.Setrlimit(unix.RLIMIT_NOFILE, &limit))
	if !errors.Is(err, syscall.EMFILE) {
		t.Fatalf("reported %v, want %v", err, syscall.EMFILE)
	}
	r.must(r.guest().Close())
	_, err = io.ReadAll(client)
	r.must(err)
}

func TestPipe_PassesOnResetsAfterTheirData(t *testing.T) {
	r := newPortRig(t)
	conn, err := Dial(t.Context(), r.op, Guest{}, SSHPort)
	r.must(err)
	guest := r.guest()
	in := io.MultiReader(strings.NewReader("half a request"), iotest.ErrReader(syscall.EIO))
	if err := Pipe(conn, in, io.Discard); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want the error of the input", err)
	}
	r.wantReset(guest, "half a request")

	conn, err = Dial(t.Context(), r.op, Guest{}, SSHPort)
	r.must(err)
	r.breakOff(r.guest(), "half an answer")
	var out strings.Builder
	if err := Pipe(conn, strings.NewReader(""), &out); out.String() != "half an answer" ||
		fault.ClassOf(err) != fault.Unknown {
		t.Errorf("got %q, %v; want half an answer, and an error (unknown-outcome)", &out, err)
	}
}

// An old agent would end the guest's input in the ordinary way if the call were given up.
func TestForward_NeverAbortsAWholeUploadThroughAnOldAgent(t *testing.T) {
	r := newPortRig(t)
	r.oldAgent, r.piped = true, make(chan pipeConn, 1)
	conn, err := Dial(t.Context(), r.op, Guest{"demo", "a"}, 80)
	r.must(err)
	guest := <-r.piped
	_, err = io.WriteString(conn, "upload")
	r.must(errors.Join(err, conn.CloseWrite()))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if (callEnd{conn}).Flush(ended); conn.Err() != nil {
		t.Errorf("the call was aborted: %v", conn.Err())
	}
	r.must(guest.Close())
}
