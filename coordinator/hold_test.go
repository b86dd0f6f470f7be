package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store/memstore"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// TestRestart_HoldsItsCheckpoint deletes a checkpoint without the coordinator's knowledge
// while nodes are about to read it. The restart must succeed, and afterwards the space must
// be free.
func TestRestart_HoldsItsCheckpoint(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	all := c.taken("web", 2)
	l.touch("web", "a", 9)
	goOn := make(chan struct{})
	ended := l.park("n2", coordinatortest.Create, goOn, func() error {
		_, err := c.restart(&api.RestartRequest{Cluster: "web", From: all[1].GetId(), Rollback: true})
		return err
	})
	operator, err := repository.Open(t.Context(), l.repoConfig())
	if err != nil {
		t.Fatal(err)
	}
	m, err := operator.Manifest(t.Context(), "web", all[1].GetEpoch())
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range all {
		if _, err := prune.Delete(t.Context(), operator, "web", e.GetEpoch()); err != nil {
			t.Fatal(err)
		}
	}
	close(goOn)
	if err := <-ended; err != nil {
		t.Fatalf("restart from a checkpoint that was deleted in the meantime: %v", err)
	}
	l.wantFirst("web", 2)
	report, err := prune.Sweep(t.Context(), operator)
	if err != nil || report.Packs != len(m.Packs) || len(report.InFlight) != 0 {
		t.Errorf("after the restart: %+v, %v; want %d packs removed", report, err, len(m.Packs))
	}
}

// TestRestart_HoldsForLazyDisks changes the leader during a restart and after it. The hold must last
// until the disks are complete, and no longer.
func TestRestart_HoldsForLazyDisks(t *testing.T) {
	l := newRig(t, "n1")
	first := l.ready(0)
	spec := append(specOf("web", "a"), "    disks: [{name: root, path: /srv/base.raw, format: raw}]\n"...)
	_, err := first.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: spec})
	if err == nil {
		_, err = first.startCluster("web")
	}
	if err != nil {
		t.Fatal(err)
	}
	first.mustCheckpoint("web")
	second := l.standby(1)
	l.agents["n1"].LazyDisks(1)
	ended := l.park("n1", coordinatortest.Release, make(chan struct{}), func() error {
		_, err := first.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
		return err
	})
	l.election.Depose()
	wantFault(t, <-ended, fault.Unknown)
	l.settled()
	second.stop()
	held := func() bool {
		claims, _ := filepath.Glob(filepath.Join(l.repoDir(), "claims", "web", fmt.Sprintf("*0%d.*", l.agents["n1"].Epoch("web"))))
		return len(claims) > 0
	}
	if !held() {
		t.Fatal("the hold has ended although data is missing")
	}
	l.agents["n1"].LazyDisks(0)
	l.await("the end of the hold", func() bool { return !held() })
}

func TestRestart_WarnsWithoutAHold(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.taken("web", 1)
	l.readOnly(syscall.ENOSPC)
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, Disks: api.DiskLoading_DISK_LOADING_LAZY})
	wantFault(t, err, fault.NoSpace, "--lazy-disks")
	report, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	if w := report.GetWarnings(); err != nil || len(w) != 1 || !strings.Contains(w[0], "no hold") {
		t.Errorf("rollback: %v, %v; want a warning about the hold", report, err)
	}
}

func TestRestart_CreatesTheReserveAgain(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.taken("web", 1)
	reserve := filepath.Join(l.repoDir(), "reserve")
	if err := os.Remove(reserve); err != nil {
		t.Fatal(err)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(reserve); err != nil {
		t.Error(err)
	}
}

// TestCoordinator_MakesNoRepository: a directory without a repository is most often a
// missing mount. An empty repository in its place would look as if all checkpoints were
// lost.
func TestCoordinator_MakesNoRepository(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "scratch")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	err := runOn(t, dir, nil)
	wantFault(t, err, fault.NotFound, dir, "fermata repo create "+dir)
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("the coordinator created %v, error %v; want nothing", left, err)
	}
}

// TestCoordinator_RefusesAnotherInstallationsRepository: two installations that share a
// repository would mistake each other's checkpoints for their own.
func TestCoordinator_RefusesAnotherInstallationsRepository(t *testing.T) {
	ctx := t.Context()
	dir := filepath.Join(t.TempDir(), "repository")
	r, err := repository.Create(ctx, repository.Config{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	east, west := newIdentity(t), newIdentity(t)
	if err := r.Own(ctx, east.Installation(), "east"); err != nil {
		t.Fatal(err)
	}
	err = runOn(t, dir, west)
	wantFault(t, err, fault.Mismatch, "east", "fermata repo release --repository "+dir)
	wantFault(t, runOn(t, dir, nil), fault.Mismatch, "east")
	if _, err := r.Disown(ctx); err != nil {
		t.Fatal(err)
	}
	if err := runOn(t, dir, west); err != nil {
		t.Errorf("start with a released repository: %v", err)
	}
	if owner, err := r.Owner(ctx); err != nil || owner.Installation != west.Installation() || !strings.Contains(owner.Name, "sock") {
		t.Errorf("owner %+v, error %v; want the second installation", owner, err)
	}
	err = runOn(t, dir, east)
	wantFault(t, err, fault.Mismatch, "repo release")
}

func TestCoordinator_OwnsItsRepositoryWithoutTLS(t *testing.T) {
	l := newRig(t, "n1")
	l.ready(0).stop()
	wantFault(t, runOn(t, l.repoDir(), newIdentity(t)), fault.Mismatch, "plaintext on")
}

// TestCoordinator_ChecksTheOwnerAgain starts a coordinator that cannot read the owner record. It
// must not touch a checkpoint until it knows that no other installation owns the repository.
func TestCoordinator_ChecksTheOwnerAgain(t *testing.T) {
	l := newRig(t, "n1")
	ctx := t.Context()
	c := l.ready(0)
	id := c.taken("web", 1)[0].GetId()
	c.stop()
	path := filepath.Join(l.repoDir(), "owner")
	if err := errors.Join(os.RemoveAll(path), os.Symlink(path, path)); err != nil {
		t.Fatal(err)
	}
	c = l.ready(0)
	rollback := &api.RestartRequest{Cluster: "web", Rollback: true}
	wantRefusals := func(reason string) {
		t.Helper()
		errs := map[string]error{}
		_, errs["checkpoint"] = c.checkpoint("web")
		_, errs["rollback"] = c.restart(rollback)
		_, errs["delete"] = c.DeleteCheckpoint(ctx, &api.DeleteCheckpointRequest{Id: id})
		for command, err := range errs {
			if err == nil || !strings.Contains(err.Error(), reason) {
				t.Errorf("%s: %v, want an error with %q", command, err, reason)
			}
		}
	}
	wantRefusals("owner of repository")
	if err := errors.Join(os.Remove(path), l.repo.Own(ctx, "east", "east")); err != nil {
		t.Fatal(err)
	}
	wantRefusals("belongs to installation east")
	if _, err := l.repo.Disown(ctx); err != nil {
		t.Fatal(err)
	}
	heal := l.readOnly(syscall.EROFS)
	if _, err := c.restart(rollback); err != nil {
		t.Errorf("rollback from a read-only repository without an owner: %v", err)
	}
	heal()
	c.mustCheckpoint("web")
	if _, err := l.repo.Owner(ctx); err != nil {
		t.Errorf("owner after a checkpoint: %v", err)
	}
}

// newIdentity returns the identity of a coordinator in a new installation.
func newIdentity(t *testing.T) *identity.Identity {
	t.Helper()
	certs := t.TempDir()
	if err := identity.CreateCA(certs, 0); err != nil {
		t.Fatal(err)
	}
	f, err := identity.Issue(certs, identity.Request{Role: identity.RoleCoordinator, Name: "c"}, filepath.Join(certs, "c"))
	if err != nil {
		t.Fatal(err)
	}
	id, err := identity.Load(f.Cert, f.Key, f.CA)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// runOn runs a coordinator on a repository until it fails or owns the repository. Without
// an identity it uses plain text.
func runOn(t *testing.T, repoDir string, id *identity.Identity) error {
	t.Helper()
	dir, err := os.MkdirTemp("", "run") // socket paths are short (unix(7))
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	address := "unix:" + filepath.Join(dir, "c.sock")
	s := memstore.New(memstore.Config{})
	c, err := coordinator.New(coordinator.Config{
		Listen: []string{address}, Plaintext: id == nil, Identity: id, Logger: testLogger(t),
		State:      &coordinator.State{Store: s, Elector: coordinatortest.Candidate{Election: coordinatortest.NewElection(s), Address: address}},
		Repository: repository.Config{Dir: repoDir},
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	owns := func() bool {
		r, err := repository.Open(ctx, repository.Config{Dir: repoDir})
		if err != nil {
			return false
		}
		owner, err := r.Owner(ctx)
		return err == nil && id != nil && owner.Installation == id.Installation()
	}
	await(t, "coordinator fails, or owns the repository", func() bool {
		select {
		case err := <-ended:
			ended <- err
			return true
		default:
			return owns()
		}
	})
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}
