// Package labnet keeps the addresses of a lab off the host's network.
//
// A lab's files name private addresses that exist only in its network namespaces. Anywhere else, the same addresses may
// belong to the machines of strangers. So a command that would dial what it has read from such files first enters the
// lab's network, or refuses.
package labnet

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/thread"
)

// The devices of a lab's network.
const (
	Bridge = "underlay" // in the lab's own namespace
	Port   = "eth0"     // in that of each node: one end of a veth pair
	MTU    = 1600       // has room for the VXLAN encapsulation of a frame of 1500 bytes

	JumboMTU = 9000 // replaces MTU in a lab that offers the transport kernel
)

// EtcdPort is where the first member of a lab's etcd listens.
const EtcdPort = 7430

// Address returns the address of a host in a lab's subnet, which has a prefix of 24 bits.
func Address(host byte) net.IP { return net.IPv4(10, 99, 0, host) }

func inSubnet(ip net.IP) bool { return ip.Mask(net.CIDRMask(24, 32)).Equal(Address(0)) }

// PIDFiles returns the files with the process IDs of the daemons of the lab in dir.
func PIDFiles(dir string) (paths []string) {
	for _, pattern := range []string{"coordinator*/coordinator.pid", "nodes/*/agent.pid", "etcd-members/*/etcd.pid"} {
		names, _ := fs.Glob(os.DirFS(dir), pattern) // the pattern is well-formed
		for _, name := range names {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return paths
}

// Source says what a command would dial, and where it has that from.
type Source struct {
	// Addresses have the form host:port, or are URLs. Those at which a daemon listens come first.
	Addresses []string
	// Config is the configuration file, if there is one.
	Config string
	// Certificate is the certificate's file. It leads to the lab even if Config is a copy.
	Certificate string
}

// stray returns the lab and the first of its addresses, if the source is a lab's and this process is in no lab's
// network. A site may use the same subnet, so an address alone proves nothing.
func (s Source) stray() (lab string, ip net.IP) {
	for _, addr := range s.Addresses {
		at, err := netip.ParseAddrPort(strings.TrimPrefix(addr, "http://"))
		if ip = at.Addr().AsSlice(); err != nil || !inSubnet(ip) {
			continue
		}
		if lab = s.Lab(); lab != "" && ownAddress() == nil {
			return lab, ip
		}
		break
	}
	return "", nil
}

// Lab returns the directory of the lab from which the source comes, or "".
func (s Source) Lab() string {
	if lab := cmp.Or(labAbove(s.Certificate), labAbove(s.Config)); lab != "" {
		return lab
	}
	// The lab of a copy may be gone. Its etcd is all that can be dialled without a certificate.
	_, err := os.Stat(s.Certificate)
	if err != nil && slices.Contains(s.Addresses, fmt.Sprintf("http://%s:%d", Address(1), EtcdPort)) {
		return filepath.Dir(filepath.Dir(s.Certificate))
	}
	return ""
}

// labAbove returns the directory of the lab in which a file is, or "".
func labAbove(path string) string {
	if path == "" {
		return ""
	}
	paths := []string{path}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		paths = append(paths, target)
	}
	for _, path := range paths {
		dir, _ := filepath.Abs(path) // without a working directory, the file cannot be read either
		for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			if !slices.ContainsFunc([]string{"lock", "certs", "nodes/n1"}, func(name string) bool {
				_, err := os.Lstat(filepath.Join(dir, name))
				return err != nil
			}) {
				return dir
			}
		}
	}
	return ""
}

// ownAddress returns the address that the calling thread's namespace has in a lab, or nil. It needs no privileges. The
// host may have an address of the same subnet, but hardly on such a device.
func ownAddress() net.IP {
	for name, kind := range map[string]string{Bridge: "bridge", Port: "veth"} {
		link, err := netlink.LinkByName(name)
		if err != nil || link.Type() != kind || name == Port && link.Attrs().MTU != MTU && link.Attrs().MTU != JumboMTU {
			continue
		}
		addresses, _ := netlink.AddrList(link, unix.AF_INET) // without them, this is no lab
		for _, a := range addresses {
			if inSubnet(a.IP) {
				return a.IP
			}
		}
	}
	return nil
}

// Refuse returns an error if the source is a lab's, and this process is outside that network.
func (s Source) Refuse() error {
	if lab, ip := s.stray(); lab != "" {
		return refusal(lab, ip, nil)
	}
	return nil
}

func refusal(lab string, ip net.IP, cause error) error {
	err := fault.New(fault.Invalid, "%s is an address inside the lab %s, and this command runs outside it",
		ip, text.Shown(lab))
	if cause != nil {
		err = fmt.Errorf("%w (%v)", err, cause)
	}
	file, ns := daemonAt(lab, ip)
	if ns != nil {
		_ = ns.Close() // it was not used
	} else if file = filepath.Join(lab, "nodes/n1/agent.pid"); errors.Is(cause, errNoDaemon) {
		return fault.WithHint(err, "start the lab with "+text.Command("fermata", "lab", "--dir", lab))
	}
	return fault.WithHint(err, "as root, put nsenter -n -t $(cat "+text.Command(file)+") before the command")
}

var errNoDaemon = errors.New("no daemon of the lab runs at that address")

// Enter returns nil unless the source is a lab's, and this process is outside that network. Then it executes the
// program again in the namespace of the daemon that has the first address, and returns only if it cannot. Call it
// before the command has had any effect.
func (s Source) Enter() error {
	lab, ip := s.stray()
	if lab == "" {
		return nil
	}
	if os.Geteuid() != 0 {
		return refusal(lab, ip, nil)
	}
	if info, err := os.Stat(s.Config); err != nil || !info.Mode().IsRegular() { // a pipe cannot be read again
		return refusal(lab, ip, nil)
	}
	_, ns := daemonAt(lab, ip)
	if ns == nil {
		return refusal(lab, ip, errNoDaemon)
	}
	defer func() { _ = ns.Close() }() // it was only read
	return refusal(lab, ip, executeIn(ns))
}

// executeIn replaces the process, and returns only on error. setns(2) moves one thread, and execve(2) ends the others.
func executeIn(ns *os.File) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	return thread.InNetwork(int(ns.Fd()), func() error {
		return fmt.Errorf("execute %s: %w", exe, unix.Exec(exe, os.Args, os.Environ()))
	})
}

// daemonAt returns the file with the process ID of a daemon of the lab that has an address, and its namespace, or nil.
func daemonAt(lab string, ip net.IP) (pidFile string, _ *os.File) {
	for _, file := range PIDFiles(lab) {
		pid, _ := os.ReadFile(file) // then there is no such process
		process := "/proc/" + strings.TrimSpace(string(pid))
		ns, err := os.Open(process + "/ns/net")
		if err != nil {
			continue
		}
		var has net.IP
		err = thread.InNetwork(int(ns.Fd()), func() error { has = ownAddress(); return nil })
		if err == nil && has.Equal(ip) && runsFrom(process, filepath.Dir(file)) {
			return file, ns
		}
		_ = ns.Close() // it was only read
	}
	return "", nil
}

// runsFrom reports whether a process has a file of dir among its arguments. Its ID may have been used again, even by
// another lab.
func runsFrom(process, dir string) bool {
	line, _ := os.ReadFile(process + "/cmdline") // it may have ended
	want, err := os.Stat(dir)
	return err == nil && slices.ContainsFunc(strings.Split(string(line), "\x00"), func(arg string) bool {
		got, err := os.Stat(filepath.Dir(arg))
		return filepath.IsAbs(arg) && err == nil && os.SameFile(got, want)
	})
}
