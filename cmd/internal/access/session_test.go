package access

import (
	"context"
	"errors"
	"io"
	"testing"

	"golang.org/x/crypto/ssh"
	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// resetting is a guest whose sshd resets a connection before it has said anything.
type resetting struct{ dribbling }

func (r *resetting) Attach(context.Context, ...grpc.CallOption) (
	grpc.BidiStreamingClient[api.AttachRequest, api.AttachReply], error,
) {
	return r, nil
}

func (r *resetting) Recv() (*api.AttachReply, error) {
	if r.calls == 0 {
		return r.dribbling.Recv()
	}
	return nil, fault.New(fault.Unknown, "the guest has reset the connection")
}

func TestLogin_ThatIsResetHasChangedNothing(t *testing.T) {
	if _, err := Login(t.Context(), &resetting{}, Guest{"sim", "g1"}, ""); fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("%v, of class %s", err, fault.ClassOf(err))
	}
}

func TestSession_LogsOutWithoutAReset(t *testing.T) {
	for _, old := range []bool{false, true} {
		r := newPortRig(t)
		r.oldAgent = old
		closed := make(chan error, 1)
		go func() {
			s, err := Login(t.Context(), r.op, Guest{}, "")
			if err == nil {
				err = errors.Join(s.Close(), s.Close())
			}
			closed <- err
		}()
		config := &ssh.ServerConfig{NoClientAuth: true}
		config.AddHostKey(r.keys.Host())
		sshd, _, _, err := ssh.NewServerConn(r.guest(), config)
		r.must(err)
		if err := sshd.Wait(); !errors.Is(err, io.EOF) {
			t.Errorf("old agent: %t; sshd has read %v, want an ordinary end", old, err)
		}
		r.must(<-closed)
	}
}
