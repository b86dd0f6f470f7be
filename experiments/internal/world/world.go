// Package world is the outside of a lab with NAT. It has two machines, which are network namespaces with nothing but a
// cable between them: the host, on which the lab is started, and a mirror, which serves a directory over HTTP. Like
// systemd-resolved, the host's name server listens on loopback.
//
// The namespaces have no names, so the kernel removes them with their last process.
package world

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"fermata/protocol/thread"
)

// The addresses of a world. The host has a route to no others. Each serves the directory at port 80, so a guest that
// is refused there has been refused by its gateway.
const (
	Host      = "192.0.2.1"
	Mirror    = "192.0.2.2"
	LinkLocal = "169.254.7.7" // of the mirror
)

// Config describes a world.
type Config struct {
	Dir   string   // is served; its files may change at any time
	Names []string // of the mirror, such as deb.debian.org; no other names exist
}

// World is a host and a mirror.
type World struct {
	host    netns.NsHandle
	etc     string         // directory with the host's resolv.conf and hosts
	closers []func() error // for Close
	serving sync.WaitGroup
}

// New creates a world, which needs root. The caller must call Close. After an error, nothing is left.
func New(cfg Config) (*World, error) {
	w := new(World)
	if err := w.create(cfg); err != nil {
		return nil, errors.Join(fmt.Errorf("create the outside world: %w", err), w.Close())
	}
	return w, nil
}

func (w *World) create(cfg Config) (err error) {
	if w.etc, err = os.MkdirTemp("", "fermata-world-"); err != nil {
		return err
	}
	w.closers = append(w.closers, func() error { return os.RemoveAll(w.etc) })
	for name, text := range map[string]string{"resolv.conf": "nameserver " + nameServer, "hosts": "127.0.0.1 localhost"} {
		if err := os.WriteFile(filepath.Join(w.etc, name), []byte(text+"\n"), 0o644); err != nil {
			return err
		}
	}
	if w.host, err = w.newMachine(); err != nil {
		return err
	}
	mirror, err := w.newMachine()
	if err != nil {
		return err
	}
	err = thread.InNetwork(int(mirror), func() error {
		cable := &netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "eth0", PeerNamespace: netlink.NsFd(w.host),
		}
		return errors.Join(netlink.LinkAdd(cable), raise("eth0", Mirror+"/24", LinkLocal+"/24"), w.serveFiles(cfg.Dir))
	})
	if err != nil {
		return err
	}
	return w.OnHost(func() error {
		return errors.Join(raise("lo"), raise("eth0", Host+"/24", "169.254.7.1/24"),
			w.serveFiles(cfg.Dir), w.serveNames(cfg.Names))
	})
}

func (w *World) newMachine() (ns netns.NsHandle, err error) {
	err = thread.Throwaway(func() (err error) {
		ns, err = netns.New()
		return err
	})
	if err == nil {
		w.closers = append(w.closers, ns.Close)
	}
	return ns, err
}

// raise gives a device of the calling thread's namespace addresses, and brings it up.
func raise(device string, addresses ...string) error {
	link, err := netlink.LinkByName(device)
	if err != nil {
		return err
	}
	for _, text := range addresses {
		address, err := netlink.ParseAddr(text)
		if err != nil {
			return err
		}
		if err := netlink.AddrAdd(link, address); err != nil {
			return err
		}
	}
	return netlink.LinkSetUp(link)
}

// serveFiles serves dir at all addresses of the calling thread's namespace.
func (w *World) serveFiles(dir string) error {
	l, err := net.Listen("tcp4", ":80")
	if err != nil {
		return err
	}
	server := &http.Server{Handler: http.FileServer(http.Dir(dir))}
	w.closers = append(w.closers, server.Close)
	w.serving.Go(func() { _ = server.Serve(l) }) // clients notice if it ends early
	return nil
}

// Prefix returns a command that executes its arguments on the host, in the same process: a labrun.Lab.Prefix, or its
// beginning. They see the host's /etc/resolv.conf and /etc/hosts, and this machine's other files.
func (w *World) Prefix() []string {
	const script = `for f in resolv.conf hosts; do mount --bind "$0/$f" "/etc/$f"; done; exec "$@"`
	return []string{
		"nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), int(w.host)),
		"unshare", "--mount", "--propagation", "slave", "sh", "-ec", script, w.etc,
	}
}

// OnHost calls do in the host's network namespace. Goroutines that do starts are not in it.
func (w *World) OnHost(do func() error) error { return thread.InNetwork(int(w.host), do) }

// Processes returns the IDs of the processes on the host.
func (w *World) Processes() (pids []int, err error) {
	host, err := os.Stat(fmt.Sprint("/proc/self/fd/", int(w.host)))
	if err != nil {
		return nil, err
	}
	all, err := filepath.Glob("/proc/[0-9]*/ns/net")
	for _, path := range all {
		if ns, gone := os.Stat(path); gone == nil && os.SameFile(ns, host) {
			var pid int
			_, bad := fmt.Sscanf(path, "/proc/%d/", &pid)
			pids, err = append(pids, pid), errors.Join(err, bad)
		}
	}
	return pids, err
}

// Close ends the servers, and gives up the namespaces.
func (w *World) Close() (err error) {
	for _, end := range w.closers {
		err = errors.Join(err, end())
	}
	w.serving.Wait()
	return err
}
