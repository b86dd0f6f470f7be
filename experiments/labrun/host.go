package labrun

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

// Host is a machine on the network of a lab. The addresses are those of cmd/internal/lab.
type Host struct {
	PID    int // of its daemon
	IP     net.IP
	device string
}

func labIP(last int) net.IP { return net.IPv4(10, 99, 0, byte(last)) }

// Hub returns the host of the lab's own process, where etcd runs.
func (l *Lab) Hub() Host { return Host{l.PID(), labIP(1), "underlay"} }

// Node returns the host of a node.
func (l *Lab) Node(name string) (Host, error) {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil {
		return Host{}, fmt.Errorf("node %s: %w", name, err)
	}
	pid, err := l.AgentPID(name)
	return Host{pid, labIP(10 + number), "eth0"}, err
}

// Coordinators returns the hosts of a lab's coordinators, which must be several. The leader comes first.
func (l *Lab) Coordinators(ctx context.Context) (all []Host, err error) {
	files, err := filepath.Glob(filepath.Join(l.Dir, "coordinator*", "coordinator.pid"))
	if err != nil {
		return nil, err
	}
	leader := -1
	for i, file := range files {
		pid, err := readPID("coordinator", file)
		if err != nil {
			return nil, err
		}
		all = append(all, Host{pid, labIP(2 + i), "eth0"})
		// Only the leader lists the nodes.
		if leader < 0 && l.Command(ctx, io.Discard, nil, "--coordinator", "unix:"+filepath.Dir(file)+".sock", "node", "list") == nil {
			leader = i
		}
	}
	if leader < 0 {
		return nil, errors.New("no coordinator leads")
	}
	all[0], all[leader] = all[leader], all[0]
	return all, nil
}

// EtcdMembers returns the process IDs of the etcd members of a lab with several coordinators. Their leader
// comes first. It returns an error unless all are healthy.
func (l *Lab) EtcdMembers(ctx context.Context) (pids []int, err error) {
	const firstPort = 7430
	files, err := filepath.Glob(filepath.Join(l.Dir, "etcd-members", "*", "etcd.pid"))
	if err != nil {
		return nil, err
	}
	for i, file := range files {
		pid, err := readPID("etcd member", file)
		if err != nil {
			return nil, err
		}
		url := fmt.Sprintf("http://%s:%d/metrics", l.Hub().IP, firstPort+i)
		metrics, err := exec.CommandContext(ctx, "nsenter", "-t", strconv.Itoa(l.PID()), "-n", "curl", "-sf", "--noproxy", "*", url).Output()
		if err != nil || !bytes.Contains(metrics, []byte("\netcd_server_has_leader 1")) {
			return nil, errors.Join(fmt.Errorf("etcd member %d has no leader", i+1), err)
		}
		if pids = append(pids, pid); bytes.Contains(metrics, []byte("\netcd_server_is_leader 1")) {
			pids[0], pids[i] = pids[i], pids[0]
		}
	}
	return pids, nil
}

// Lose kills daemons of the lab. Until heal is called, the lab replaces no daemon.
func (l *Lab) Lose(pids ...int) (heal func() error, err error) {
	err = syscall.Kill(l.PID(), syscall.SIGSTOP)
	for _, pid := range pids {
		err = errors.Join(err, syscall.Kill(pid, syscall.SIGKILL))
	}
	return func() error { return syscall.Kill(l.PID(), syscall.SIGCONT) }, err
}

// Partition makes all packets between a and each of the others vanish, until heal is called. The caller must
// call heal even after an error.
//
// Each side gets a wrong link-layer address of the other. Unlike a route, that gives senders no error.
func Partition(a Host, others ...Host) (heal func() error, err error) {
	var undo []func() error
	heal = func() (err error) {
		for _, u := range undo {
			err = errors.Join(err, u())
		}
		return err
	}
	for _, b := range others {
		for _, way := range [][2]Host{{a, b}, {b, a}} {
			u, err := mislead(way[0], way[1].IP)
			if err != nil {
				return heal, fmt.Errorf("separate %s from %s: %w", way[0].IP, way[1].IP, err)
			}
			undo = append(undo, u)
		}
	}
	return heal, nil
}

func mislead(from Host, to net.IP) (undo func() error, err error) {
	h, link, err := openDevice(from.PID, from.device)
	if err != nil {
		return nil, err
	}
	entry := &netlink.Neigh{LinkIndex: link.Attrs().Index, IP: to, State: netlink.NUD_PERMANENT, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1}}
	if err := h.NeighSet(entry); err != nil {
		h.Close()
		return nil, err
	}
	return func() error {
		defer h.Close()
		return h.NeighDel(entry)
	}, nil
}

// openDevice finds a device in the network namespace of a process. The caller closes the handle.
func openDevice(pid int, device string) (*netlink.Handle, netlink.Link, error) {
	ns, err := netns.GetFromPid(pid)
	if err != nil {
		return nil, nil, err
	}
	defer ns.Close()
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		return nil, nil, err
	}
	link, err := h.LinkByName(device)
	if err != nil {
		h.Close()
		return nil, nil, err
	}
	return h, link, nil
}
