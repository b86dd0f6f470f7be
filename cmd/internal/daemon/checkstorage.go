package daemon

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/doctor/storage"
	"fermata/imageio/repository"
	"fermata/protocol/identity"
)

// CheckRepository opens a repository as a daemon would, and checks its file system for this machine alone.
func CheckRepository(ctx context.Context, r config.Repository) []doctor.Check {
	var c checks
	c.repository(ctx, repository.Config{Dir: string(r.Dir)}, r.Key, "")
	c.storage(ctx, r, "")
	return c
}

// storage checks the file system of a repository. others says why other machines need it, and may be empty.
func (c *checks) storage(ctx context.Context, r config.Repository, others string) {
	if r.Dir != "" { // else the check of the settings says so
		*c = append(*c, storage.Check(ctx, storage.Config{Dir: string(r.Dir), Others: others})...)
	}
}

// agentStorage checks the file system of an agent's repository. The machines of a lab share all their mounts.
func (c *checks) agentStorage(ctx context.Context, f config.Agent) {
	var others string
	if f.Source("").Lab() == "" && hasRemoteCoordinator(ctx, f) {
		others = "a coordinator is on another machine"
	}
	c.storage(ctx, f.Repository, others)
}

// shutdown checks the mounts that the agent with the settings at path needs to save its clusters. A lab has no units.
func (c *checks) shutdown(ctx context.Context, path string, f config.Agent) {
	if f.Source(path).Lab() != "" {
		return
	}
	paths := []string{path}
	own := []config.Path{f.Repository.Dir, f.StateDir, f.MemoryDir, f.SpillDir, f.Tier.Dir, f.Certificate, f.Key, f.CA}
	for _, p := range append(own, f.AllowedPaths...) {
		if p != "" {
			paths = append(paths, string(p))
		}
	}
	*c = append(*c, storage.CheckShutdown(ctx, paths)...)
}

func hasRemoteCoordinator(ctx context.Context, f config.Agent) bool {
	return slices.ContainsFunc(f.Coordinators, func(coordinator string) bool {
		at, err := resolve(ctx, coordinator)
		return err == nil && !isLocal(at.Addr())
	})
}

// coordinatorStorage checks the file system of a coordinator's repository. Its settings name no node, but the
// authority has a register of their certificates.
func (c *checks) coordinatorStorage(ctx context.Context, f config.Coordinator) {
	var others string
	if nodes := certifiedNodes(string(f.CA)); nodes > 1 && f.Source("").Lab() == "" {
		others = fmt.Sprintf("%d nodes have certificates", nodes)
	}
	c.storage(ctx, f.Repository, others)
}

// certifiedNodes counts the nodes with valid certificates, if the authority with this certificate is on this machine.
func certifiedNodes(ca string) int {
	if ca == "" {
		return 0
	}
	issued, _, _ := identity.Issued(filepath.Dir(ca))      // without a register, none is known
	revoked, _ := identity.RevocationsIn(filepath.Dir(ca)) // without a list, all count
	names := map[string]bool{}
	for _, cert := range issued {
		if cert.Peer.Role == identity.RoleAgent && cert.NotAfter.After(time.Now()) && !revoked.Revokes(cert) {
			names[cert.Peer.Name] = true
		}
	}
	return len(names)
}

// purgeAge warns of an age so short that its unit is probably wrong.
func (c *checks) purgeAge(f config.Coordinator) {
	if f.PurgeAge > 0 && f.PurgeAge < 24*time.Hour {
		c.add("purge-age", "", warning{problem("give the age at which your site deletes files, such as 30d",
			"purge_age is %s, which is less than a day, so the repository is rewritten all the time", f.PurgeAge)})
	}
}
