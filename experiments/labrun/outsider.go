package labrun

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"fermata/experiments/guests"
	"fermata/protocol/thread"
)

// Outsider is a canary outside the cluster. It runs on a node, uses one of the node's bridges, and
// plays one of the cluster's guests.
type Outsider struct {
	cmd    *exec.Cmd
	ended  chan error
	report lockedBuffer
}

// lockedBuffer is a buffer that can be read while another goroutine writes to it.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer // guarded by mu
}

// Write implements io.Writer.
func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// StartOutsider starts an outsider that plays guest index of app, on a bridge of a node. It sends
// rate datagrams per second to each guest. guestDir contains the guests' image. The caller must
// call End.
func (l *Lab) StartOutsider(node, bridge, guestDir string, index int, app guests.Cluster, rate float64, complaints io.Writer) (*Outsider, error) {
	pid, err := l.address(node, bridge, app.Address(index))
	if err != nil {
		return nil, err
	}
	address := app.Address(index).String()
	network := address[:strings.LastIndex(address, ".")]
	line := append(Tied(), "nsenter", "--target", strconv.Itoa(pid), "--net", filepath.Join(guestDir, "canary"),
		"-i", strconv.Itoa(index), "-c", strconv.Itoa(app.Count), "-n", network, "-d", bridge,
		"-r", fmt.Sprint(rate), "-s", strconv.Itoa(app.Canary.SizeBytes), "-w", cmp.Or(app.Canary.Wires, "udp"))
	o := &Outsider{ended: make(chan error, 1)}
	o.cmd = exec.Command(line[0], line[1:]...)
	o.cmd.Stdout, o.cmd.Stderr = &o.report, complaints
	if err := o.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start outsider: %w", err)
	}
	go func() { o.ended <- o.cmd.Wait() }()
	return o, nil
}

// Outside gives a bridge of a node an address, and calls work in the node's network namespace. Goroutines that work
// starts are not in it.
func (l *Lab) Outside(node, bridge string, address netip.Addr, work func() error) error {
	pid, err := l.address(node, bridge, address)
	if err != nil {
		return err
	}
	return thread.Throwaway(func() error {
		ns, err := netns.GetFromPid(pid)
		if err != nil {
			return err
		}
		if err := errors.Join(netns.Set(ns), ns.Close()); err != nil {
			return fmt.Errorf("enter the network of node %s: %w", node, err)
		}
		return work()
	})
}

// address gives a bridge of a node an address, and returns the process ID of the node's agent.
func (l *Lab) address(node, bridge string, address netip.Addr) (pid int, err error) {
	if pid, err = l.AgentPID(node); err != nil {
		return 0, err
	}
	if err := addAddress(pid, bridge, &net.IPNet{IP: address.AsSlice(), Mask: net.CIDRMask(24, 32)}); err != nil {
		return 0, fmt.Errorf("give bridge %s of node %s an address: %w", bridge, node, err)
	}
	return pid, nil
}

// addAddress adds an address to a device in the network namespace of a process.
func addAddress(pid int, device string, address *net.IPNet) error {
	h, link, err := openDevice(pid, device)
	if err != nil {
		return err
	}
	defer h.Close()
	return h.AddrAdd(link, &netlink.Addr{IPNet: address})
}

// Report returns everything that the outsider has printed, in the format of a guest's console.
func (o *Outsider) Report() []byte {
	o.report.mu.Lock()
	defer o.report.mu.Unlock()
	return bytes.Clone(o.report.b.Bytes())
}

// StopSending makes all canaries stop sending and count. The outsider must play guest 1.
func (o *Outsider) StopSending() error { return o.cmd.Process.Signal(syscall.SIGTERM) }

// End ends the outsider.
func (o *Outsider) End() error {
	err := o.cmd.Process.Kill()
	<-o.ended
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}
