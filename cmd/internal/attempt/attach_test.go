package attempt_test

import (
	"context"
	"io"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
)

func TestGuard_AJobAttachesOnlyToItsOwnCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	owner := s.admit(uid, "1", s.nodes[0]).launch(true).running()
	own := &api.AttachTarget{Cluster: cluster, Guest: "g1", Port: 22}
	must(t, owner.call(func(ctx context.Context, c api.OperatorClient) error {
		conn, err := attach.Dial(ctx, c, own)
		must(t, err)
		_, err = io.WriteString(conn, "hello")
		must(t, err)
		must(t, conn.CloseWrite())
		got, err := io.ReadAll(conn)
		if string(got) != "g1 on n1: hello" {
			t.Errorf("got %q", got)
		}
		return err
	}))
	for j, target := range map[*job]*api.AttachTarget{
		s.admit(uid+1, "2", s.nodes[0]): own,
		s.admit(uid, "3", s.nodes[1]):   {Cluster: cluster, Guest: "g1", Keys: true},
		owner:                           {Cluster: "other", Guest: "g1", Console: true},
	} {
		wantClass(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
			_, err := attach.Dial(ctx, c, target)
			return err
		}), fault.Denied, "does not have that cluster")
	}
	// Only the first message is checked, so a later one must not choose again.
	wantClass(t, owner.call(func(ctx context.Context, c api.OperatorClient) error {
		stream, err := c.Attach(ctx)
		for _, target := range []*api.AttachTarget{own, {Cluster: "other", Guest: "g1", Port: 22}} {
			must(t, err)
			err = stream.Send(&api.AttachRequest{Target: target})
		}
		for err == nil {
			_, err = stream.Recv()
		}
		return err
	}), fault.Invalid, "only one target")
}
