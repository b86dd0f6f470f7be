package qemu

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"fermata/vmm"
)

// FurtherQueues are the queues of a card but its first.
type FurtherQueues struct {
	TAP   []*os.File
	vhost []*os.File // one for each, or none
}

func (n NIC) further() FurtherQueues {
	if n.Further == nil {
		return FurtherQueues{}
	}
	return *n.Further
}

// furtherFD returns the descriptor number of the second queue of card i in QEMU. That of its vhost-net follows each.
func (c Config) furtherFD(i int) int {
	fd := guestFD(len(c.NICs))
	for _, n := range c.NICs[:i] {
		fd += 2 * max(n.Queues-1, 0)
	}
	return fd
}

// furtherFiles returns the files for those numbers.
func (c Config) furtherFiles(null *os.File) (files []*os.File) {
	for _, n := range c.NICs {
		for i, queue := range n.further().TAP {
			if files = append(files, queue, null); i < len(n.Further.vhost) {
				files[len(files)-1] = n.Further.vhost[i]
			}
		}
	}
	return files
}

// queueFDs returns the descriptor numbers of all queues of card i.
func (c Config) queueFDs(i int) []int {
	fds := []int{guestFD(i)}
	for q := range c.NICs[i].Queues - 1 {
		fds = append(fds, c.furtherFD(i)+2*q)
	}
	return fds
}

func (c Config) multiQueueArgument(i int) string {
	var taps, vhosts []string
	for _, fd := range c.queueFDs(i) {
		taps, vhosts = append(taps, strconv.Itoa(fd)), append(vhosts, strconv.Itoa(fd+1))
	}
	argument := fmt.Sprintf("tap,id=%s,fds=%s", netdevID(c.NICs[i].Name), strings.Join(taps, ":"))
	if c.NICs[i].Keep != nil {
		argument += ",vhost=on,vhostfds=" + strings.Join(vhosts, ":")
	}
	return argument
}

// queueProperties gives each queue an interrupt for each direction. Two more are for control and configuration.
func (n NIC) queueProperties() string {
	if n.Queues < 2 {
		return ""
	}
	return fmt.Sprintf(",mq=on,vectors=%d", 2*n.Queues+2)
}

// onlyTCPOffloads turns off the offloads for UDP and tunnels, which also depend on the node's kernel. It goes by the
// machine type and not by QEMU, because the list of devices must be the same wherever the guest is restored: these
// types turn them on (hw_compat_8_1 and hw_compat_10_1 in hw/core/machine.c).
func (c Config) onlyTCPOffloads() string {
	var major, minor int
	number, rhel := strings.CutPrefix(c.Machine[strings.LastIndex(c.Machine, "-")+1:], "rhel")
	_, _ = fmt.Sscanf(number, "%d.%d", &major, &minor)
	since := func(version ...int) bool { return slices.Compare([]int{major, minor}, version) >= 0 }
	off := ",host_ufo=off,guest_ufo=off"
	if since(9, 4) || !rhel && since(8, 2) { // RHEL 9.4 has QEMU 8.2
		off += ",host_uso=off,guest_uso4=off,guest_uso6=off"
	}
	if !rhel && since(10, 2) {
		off += ",host_tunnel=off,host_tunnel_csum=off,guest_tunnel=off,guest_tunnel_csum=off"
	}
	return off
}

// TAPFiles returns copies of the queues of a card's TAP device. The caller must close them.
func (m *Machine) TAPFiles(nic string) (queues []*os.File, err error) {
	i := slices.IndexFunc(m.state.Config.NICs, func(n NIC) bool { return n.Name == nic && n.TAP })
	switch {
	case m.monitor.Detached():
		return nil, fmt.Errorf("take the TAP device of network card %s: %w", nic, vmm.ErrDetached)
	case i < 0:
		return nil, fmt.Errorf("%w: %s", vmm.ErrUnknownNIC, nic)
	}
	for _, fd := range m.state.Config.queueFDs(i) {
		queue, err := m.proc.TakeFile(fd, nic)
		if err != nil {
			for _, taken := range queues {
				err = errors.Join(err, taken.Close())
			}
			return nil, fmt.Errorf("take the TAP device of network card %s: %w", nic, err)
		}
		queues = append(queues, queue)
	}
	return queues, nil
}
