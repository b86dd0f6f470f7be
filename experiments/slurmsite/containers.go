package slurmsite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
)

// containersScript runs in the directory of the site.
const containersScript = `guests=$1 lab=$2 cache=$3
chmod 1777 "$cache"
cp -rH "$guests/modules" guest
chmod -R a+rX guest bin
for etc in head "$lab"/nodes/*; do
	printf 'cache: %s\nkernel: %s\n' "$cache" "$PWD/guest/vmlinuz" >"$etc/containers.yaml"
	chmod a+rX "$etc" "$etc/containers.yaml"
done`

// OfferContainers does what an administrator does for containers, and returns the path of the cache. A
// rootless site needs nothing.
func (s *Site) OfferContainers(ctx context.Context, guestDir string) (cache string, err error) {
	if s.Rootless() {
		return "", nil
	}
	if guestDir, err = filepath.Abs(guestDir); err == nil {
		_, err = containers.Provide(ctx, s.path("bin/fermata"), guestDir)
	}
	if err == nil && s.cache == "" {
		s.cache, err = os.MkdirTemp(onDisk, "fermata-site-cache-")
	}
	if err == nil {
		_, err = deb.Output(ctx, s.dir, "sh", "-ec", containersScript, "sh", guestDir, s.Lab.Dir, s.cache)
	}
	return s.cache, err
}

var allowedPaths = regexp.MustCompile(`(?m)^allowed_paths:\n(?: +- .*\n)+`)

// AllowOnly makes a directory the only one in allowed_paths, whereas a lab allows all. No job may be running. The
// caller must call undo, even after an error.
//
// The lab rewrites the settings of each agent that it starts. So it stands still meanwhile, and the agents are ours.
func (s *Site) AllowOnly(ctx context.Context, dir string) (undo func() error, err error) {
	var agents []*exec.Cmd
	before, listErr := s.agents(ctx)
	heal, err := s.Lab.Lose()
	undo = func() error {
		ours, err := s.agents(ctx)
		for _, agent := range agents {
			err = errors.Join(err, labrun.Kill(agent.Process.Pid))
			_ = agent.Wait() // it was killed
		}
		if err := errors.Join(err, heal()); err != nil || len(agents) < len(Nodes) {
			return err
		}
		return s.awaitOthers(ctx, ours)
	}
	if err := errors.Join(listErr, err); err != nil {
		return undo, err
	}
	for _, node := range Nodes {
		agent, err := s.replaceAgent(ctx, node, dir)
		if err != nil {
			return undo, fmt.Errorf("replace the agent of %s: %w", node, err)
		}
		agents = append(agents, agent)
	}
	return undo, s.awaitOthers(ctx, before)
}

// agents returns the incarnations of those that are alive.
func (s *Site) agents(ctx context.Context) (all []string, _ error) {
	list, err := labrun.Ask(ctx, s.Lab.Lab, api.OperatorClient.ListNodes, &api.ListNodesRequest{})
	for _, n := range list.GetNodes() {
		if n.GetAlive() {
			all = append(all, n.GetIncarnation())
		}
	}
	return all, err
}

// awaitOthers waits until each node has an agent that is not among some.
func (s *Site) awaitOthers(ctx context.Context, old []string) error {
	return labrun.Poll(ctx, budget, "the new agents", func() (bool, error) {
		now, err := s.agents(ctx)
		return len(slices.DeleteFunc(now, func(a string) bool { return slices.Contains(old, a) })) == len(Nodes), err
	})
}

func (s *Site) replaceAgent(ctx context.Context, node, allowed string) (*exec.Cmd, error) {
	dir := filepath.Dir(s.jobsDir(node))
	config := filepath.Join(dir, "agent.yaml")
	old, oldErr := s.Lab.AgentPID(node)
	network, networkErr := os.Open(fmt.Sprintf("/proc/%d/ns/net", old)) // the data plane may end with its agent
	mounts, mountsErr := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", old))
	defer func() { _, _ = network.Close(), mounts.Close() }() // the new agent has its copies
	settings, err := os.ReadFile(config)
	if err := errors.Join(oldErr, networkErr, mountsErr, err); err != nil {
		return nil, err
	}
	settings = fmt.Appendf(allowedPaths.ReplaceAll(settings, nil), "allowed_paths: [%q]\n", allowed)
	if err := errors.Join(os.WriteFile(config, settings, 0o600), labrun.Kill(old)); err != nil {
		return nil, err
	}
	err = labrun.Poll(ctx, budget, "its end", func() (bool, error) {
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", old))
		return len(threads) == 1 && labrun.ProcessState(old) == 'Z', err
	})
	if err != nil {
		return nil, err
	}
	log, err := os.OpenFile(filepath.Join(dir, "agent.log"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }() // the agent has its copy
	agent := exec.Command("nsenter", slices.Concat([]string{"--net=/proc/self/fd/3", "--mount=/proc/self/fd/4"},
		labrun.Tied(), []string{s.Lab.Fermata, "agent", "--config", config, "--destroy-on-sigint"})...)
	agent.ExtraFiles = []*os.File{network, mounts}
	agent.Stderr, agent.SysProcAttr = log, &syscall.SysProcAttr{Setsid: true}
	return agent, agent.Start()
}
