package client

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
	"fermata/protocol/attach"
)

// unbuffered serves one call, to a guest that takes data only while the test reads them.
type unbuffered struct {
	api.UnimplementedOperatorServer
	net.Conn
}

func (unbuffered) CloseWrite() error { return nil }

func (u unbuffered) Attach(stream attach.Stream) error {
	if _, err := attach.Target(stream); err != nil {
		return err
	}
	if err := stream.Send(&api.AttachReply{TakesEnd: true}); err != nil {
		return err
	}
	return attach.Serve(stream.Context(), stream, u)
}

func TestDialGuest_CloseLeavesAPausedGuestItsData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, near := net.Pipe()
		l, server := bufconn.Listen(1<<20), grpc.NewServer()
		api.RegisterOperatorServer(server, unbuffered{Conn: near})
		go func() { _ = server.Serve(l) }() // it ends with Stop
		defer server.Stop()
		cc, err := grpc.NewClient("passthrough:///agent", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = cc.Close() }()
		c := &Client{op: operator{OperatorClient: api.NewOperatorClient(cc)}}
		conn, err := c.DialGuest(t.Context(), "demo", "g1", 80)
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.WriteString(conn, "last words")
		err = errors.Join(err, conn.Close())
		time.Sleep(time.Hour)
		if got, _ := io.ReadAll(guest); string(got) != "last words" || err != nil {
			t.Errorf("the guest has read %q; the caller has got %v", got, err)
		}
	})
}
