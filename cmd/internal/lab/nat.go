package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/gateway"
	"fermata/protocol/thread"
)

// No cable leads out of a lab. Its gateways with NAT run in the network namespace in which the lab was started, the
// outside, and inherit their sockets to the node. So the outside needs no device, route or firewall rule, the filter of
// NAT protects its addresses as it would a node's, and the lab's daemons are out of the guests' reach.
const (
	// outsideMark is an environment variable with the descriptor that OpenOutside leaves to the new process.
	outsideMark = "FERMATA_LAB_OUTSIDE"

	// natMark is an environment variable with an agent's rules for NAT, separated by commas. If it has any, the agent
	// inherits the outside as agentOutsideFD. The rules are not in agent.yaml, because an agent that got them without
	// the outside would open the underlay to guests.
	natMark        = "FERMATA_LAB_NAT"
	agentOutsideFD = 3

	everywhere = "0.0.0.0/0"
)

// checkNAT refuses rules that would open nothing.
func (c *Config) checkNAT() (err error) {
	switch {
	case c.NATAllow != nil && !c.NAT:
		return errors.New("--nat-allow needs --nat")
	case c.NATAllow != nil && len(c.NATAllow) == 0:
		return errors.New("--nat-allow: want at least one address or subnet")
	}
	for _, text := range c.NATAllow {
		rule, bad := gateway.ParseRule(text)
		if bad == nil && rule.Prefix.Addr().IsLoopback() {
			bad = fmt.Errorf("guests never reach %s; serve them at another address of this machine", text)
		}
		if bad != nil {
			err = errors.Join(err, fmt.Errorf("--nat-allow: %w", bad))
		}
	}
	return err
}

// OpenOutside opens the network namespace in which the lab was started. Call it before EnterNamespace. In the first
// process it returns nil, and in the new one the namespace.
func OpenOutside() (*os.File, error) {
	if inOwnNamespace() {
		fd, err := strconv.Atoi(os.Getenv(outsideMark))
		if err := errors.Join(err, os.Unsetenv(outsideMark)); err != nil {
			return nil, fmt.Errorf("read %s: %w", outsideMark, err)
		}
		return inheritOutside(fd)
	}
	fd, err := unix.Open("/proc/self/ns/net", unix.O_RDONLY, 0) // it is not closed on exec
	if err != nil {
		return nil, fmt.Errorf("open the network namespace: %w", err)
	}
	return nil, os.Setenv(outsideMark, strconv.Itoa(fd))
}

// inheritOutside takes over a descriptor, which no other program then inherits by accident. It tries the namespace at
// once, because the root of a user namespace may leave it, but not return (setns(2)).
func inheritOutside(fd int) (*os.File, error) {
	if err := thread.InNetwork(fd, func() error { return nil }); err != nil {
		return nil, fmt.Errorf("reach the network in which the lab was started: %w", err)
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), "outside"), nil
}

// offerNAT hands the command of an agent what GatewaySite takes.
func (l *lab) offerNAT(agent *exec.Cmd) {
	agent.Env = append(agent.Environ(), natMark+"="+strings.Join(l.cfg.NATAllow, ","))
	if l.cfg.NAT && !l.cfg.Rootless {
		agent.ExtraFiles = []*os.File{l.cfg.Outside}
	}
}

// GatewaySite returns what the gateways of an agent may do: configured, unless a lab has started this process. Call it
// once, before inherited descriptors are closed.
func GatewaySite(configured gateway.Site) (site gateway.Site, err error) {
	site = configured
	site.InLab = inOwnNamespace() || hasLifeline()
	if rules := os.Getenv(natMark); site.InLab && rules != "" {
		site.NATAllow, site.NATForJobs = strings.Split(rules, ","), true
		if !hasLifeline() { // a rootless lab has never left the outside
			site.NATNamespace, err = inheritOutside(agentOutsideFD)
		}
	}
	return site, err
}
