package coordinatortest_test

import (
	"context"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"fermata/coordinator/coordinatortest"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/api/apitest"
)

func TestAgent_KeepsTheContract(t *testing.T) {
	apitest.Run(t, func(t *testing.T) apitest.Node {
		repo := repository.Config{Dir: filepath.Join(t.TempDir(), "repository"), FS: &coordinatortest.Disk{}}
		if _, err := repository.Create(t.Context(), repo); err != nil {
			t.Fatal(err)
		}
		a, err := coordinatortest.New(t.Context(), coordinatortest.Config{Name: "n1", Repository: repo, MemoryBytes: 1 << 30})
		if err != nil {
			t.Fatal(err)
		}
		fence := &api.Fence{Store: 1, Token: 1}
		guests := []*api.GuestSpec{{Name: "g1", MemoryBytes: 1 << 20}, {Name: "g2", MemoryBytes: 1 << 20}}
		if err := a.CreateGuests(&api.CreateGuestsRequest{Fence: fence, Cluster: "c", Epoch: 1, Guests: guests}, discard{}); err != nil {
			t.Fatal(err)
		}
		if _, err := a.ReleaseGuests(t.Context(), &api.ReleaseGuestsRequest{Fence: fence, Cluster: "c"}); err != nil {
			t.Fatal(err)
		}
		return apitest.Node{Server: a, Name: "n1", Cluster: "c", Guests: guests}
	})
}

// discard is a stream that drops the updates of CreateGuests.
type discard struct{ grpc.ServerStream }

func (discard) Context() context.Context           { return context.Background() }
func (discard) Send(*api.CreateGuestsUpdate) error { return nil }
