package attach

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"fermata/protocol/api"
)

// agent serves one call. Its guest has no buffer.
type agent struct {
	api.UnimplementedOperatorServer
	guest    net.Conn
	takesEnd bool
}

type duplex struct{ net.Conn }

func (d duplex) CloseWrite() error {
	_, err := io.WriteString(d, " and their end")
	return err
}

func (a agent) Attach(stream Stream) error {
	if _, err := Target(stream); err != nil {
		return err
	}
	if err := stream.Send(&api.AttachReply{TakesEnd: a.takesEnd}); err != nil {
		return err
	}
	return Serve(stream.Context(), stream, duplex{a.guest})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T, takesEnd bool) (caller *Conn, guest net.Conn) {
	guest, near := net.Pipe()
	l, server := bufconn.Listen(1<<20), grpc.NewServer()
	api.RegisterOperatorServer(server, agent{guest: near, takesEnd: takesEnd})
	go func() { _ = server.Serve(l) }() // it ends with Stop
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient("passthrough:///agent", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	must(t, err)
	t.Cleanup(func() { must(t, conn.Close()) })
	caller, err = Dial(t.Context(), api.NewOperatorClient(conn), &api.AttachTarget{Port: 80})
	must(t, err)
	return caller, guest
}

func TestAbort_WaitsForAPausedGuestUnlessTheAgentIsOld(t *testing.T) {
	for _, c := range []struct {
		takesEnd, closeWrite bool
		want                 string
	}{{true, false, "last words"}, {true, true, "last words and their end"}, {false, false, ""}, {false, true, ""}} {
		synctest.Test(t, func(t *testing.T) {
			caller, guest := connect(t, c.takesEnd)
			_, err := io.WriteString(caller, "last words")
			if must(t, err); c.closeWrite {
				must(t, caller.CloseWrite())
			}
			caller.Abort(net.ErrClosed)
			time.Sleep(time.Hour)
			if got, _ := io.ReadAll(guest); string(got) != c.want {
				t.Errorf("%+v: the guest has read %q", c, got)
			}
			if _, err := io.ReadAll(caller); !errors.Is(err, net.ErrClosed) {
				t.Errorf("%+v: the caller has read %v, want its cause", c, err)
			}
			<-caller.Done()
		})
	}
}
