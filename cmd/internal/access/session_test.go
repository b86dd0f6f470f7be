package access

import (
	"context"
	"testing"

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
