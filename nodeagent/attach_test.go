package nodeagent

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/nodeagent/seed"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/login"
)

// withoutRelay sends the call Attach straight to a node.
type withoutRelay struct {
	api.OperatorClient
	node api.NodeClient
}

func (w withoutRelay) Attach(ctx context.Context, _ ...grpc.CallOption) (
	grpc.BidiStreamingClient[api.AttachRequest, api.AttachReply], error,
) {
	return w.node.AttachGuest(ctx)
}

func (b *rig) noError(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// attacher returns a function that attaches to guest g1.
func (b *rig) attacher() func(*api.AttachTarget) (*attach.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	b.noError(err)
	server := grpc.NewServer(append(serverOptions(nil), grpc.WaitForHandlers(true))...)
	api.RegisterNodeServer(server, &nodeServer{agent: b.agent})
	go func() { _ = server.Serve(l) }()
	conn, err := grpc.NewClient(l.Addr().String(),
		append(faultgrpc.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	b.noError(err)
	b.t.Cleanup(func() {
		_ = conn.Close()
		server.Stop()
	})
	return func(target *api.AttachTarget) (*attach.Conn, error) {
		target.Cluster, target.Guest = "c", "g1"
		return attach.Dial(b.t.Context(), withoutRelay{node: api.NewNodeClient(conn)}, target)
	}
}

func wantRefusal(t *testing.T, err error, class fault.Class, text string) {
	t.Helper()
	if fault.ClassOf(err) != class || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want class %s and %q", err, class, text)
	}
}

func TestAttach_TakesTheKeysFromTheSeed(t *testing.T) {
	b := newRig(t, 1)
	g, keys := b.cluster.Guests()[0], login.Keys{User: "ada", Secret: login.NewSecret()}
	_, err := keysOf(g)
	wantRefusal(t, err, fault.Invalid, "give it cloud_init: true")
	g.Boot.Seed = filepath.Join(t.TempDir(), "seed")
	b.noError(seed.Write(g.Boot.Seed, "c", g.Spec, keys))

	dial := b.attacher()
	conn, err := dial(&api.AttachTarget{Keys: true, Epoch: 1})
	b.noError(err)
	if conn.Keys.User != "ada" || !bytes.Equal(conn.Keys.Secret, keys.Secret) {
		t.Errorf("got other %v", conn.Keys)
	}
	_, err = dial(&api.AttachTarget{Keys: true, Epoch: 2})
	wantRefusal(t, err, fault.Unavailable, "left over from an earlier incarnation")
	_, err = dial(&api.AttachTarget{Port: 22})
	wantRefusal(t, err, fault.Invalid, "gateway")
}

func TestAttach_LetsOnePersonTypeUntilTheGuestEnds(t *testing.T) {
	b := newRig(t, 1)
	m, dial := b.machines[0], b.attacher()
	b.noError(m.Stop(t.Context())) // so that it does not print anything itself
	b.noError(os.WriteFile(m.ConsolePath(), []byte(strings.Repeat(".", 5*recentBytes)+"login:"), 0o600))
	m.console = make(chan net.Conn, 1)
	for _, last := range []bool{false, true} {
		serial, far := net.Pipe()
		m.console <- far
		conn, err := dial(&api.AttachTarget{Console: true})
		b.noError(err)
		screen, typed := make([]byte, recentBytes), make([]byte, 4)
		_, err = io.ReadFull(conn, screen)
		b.noError(err)
		_, err = io.WriteString(conn, "root")
		b.noError(err)
		_, err = io.ReadFull(serial, typed)
		b.noError(err)
		if !bytes.HasSuffix(screen, []byte("login:")) || string(typed) != "root" {
			t.Errorf("the screen ends with %q, and the guest has got %q", screen[recentBytes-10:], typed)
		}
		_, err = dial(&api.AttachTarget{Console: true})
		wantRefusal(t, err, fault.Busy, "somebody else is attached")
		if last {
			m.Crash()
			_, err = io.ReadAll(conn)
			wantRefusal(t, err, fault.Aborted, "guest g1 has ended: it crashed")
		} else {
			b.noError(conn.CloseWrite())
			_, err = io.ReadAll(conn)
			b.noError(err)
		}
	}
}
