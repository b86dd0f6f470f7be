package coordinatortest

import (
	"fmt"

	"fermata/protocol/api"
	"fermata/protocol/attach"
)

// AttachGuest implements api.NodeServer. Its guest says where it is, and repeats its input. It notices no rollback,
// like the guest of a silent node.
func (a *Agent) AttachGuest(stream attach.Stream) error {
	target, err := attach.Target(stream)
	if err != nil {
		return err
	}
	if err := stream.Send(&api.AttachReply{}); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(replies{stream}, "%s on %s: ", target.GetGuest(), a.cfg.Name); err != nil {
		return err
	}
	if err := attach.Feed(stream, replies{stream}); err != nil {
		return err
	}
	return stream.Send(&api.AttachReply{End: true})
}

type replies struct{ stream attach.Stream }

func (r replies) Write(p []byte) (int, error) {
	return len(p), r.stream.Send(&api.AttachReply{Data: p})
}

// LoginSecret returns the secret in the latest request that has created guests.
func (a *Agent) LoginSecret() []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.loginSecret
}
