package publish

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/remote"
	"fermata/protocol/address"
	"fermata/protocol/thread"
)

// ErrNoNamespace means that this machine does not allow Config.Apart.
var ErrNoNamespace = errors.New("the ports cannot have a network namespace of their own")

// namespace is a network namespace with ports.
type namespace struct {
	start func(*exec.Cmd) error
	close func()   // may be repeated
	env   []string // for its commands
}

func openApart(ctx context.Context, cfg Config) (*Ports, error) {
	ports, coordinators := slices.Clone(cfg.Ports), slices.Clone(cfg.Coordinators)
	for _, c := range coordinators {
		if _, inFileSystem := address.Unix(c); !inFileSystem {
			ports = append(ports, Port{HostIP: "127.0.0.1", coordinator: c})
		}
	}
	ns, sockets, err := onThread(ctx, ports)
	if errors.Is(err, ErrNoNamespace) {
		ns, sockets, err = asUser(ctx, ports)
	}
	if err != nil {
		return nil, err
	}
	for _, p := range sockets.Ports[len(cfg.Ports):] {
		coordinators[slices.Index(cfg.Coordinators, p.coordinator)] = p.Local()
		ns.env = []string{remote.EnvCoordinator + "=" + strings.Join(coordinators, ",")}
	}
	p, err := sockets.Serve(cfg)
	if err != nil {
		ns.close()
		return nil, err
	}
	p.apart = ns
	return p, nil
}

// onThread makes a namespace as root can. Its thread stays, because its end would send the Pdeathsig of commands.
func onThread(ctx context.Context, ports []Port) (_ *namespace, sockets *Sockets, _ error) {
	commands, results, closed := make(chan *exec.Cmd), make(chan error), make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		err := thread.Throwaway(func() (err error) {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return fmt.Errorf("%w: %w", ErrNoNamespace, err)
			}
			if sockets, err = furnish(ctx, ports); err != nil {
				return err
			}
			for results <- nil; ; {
				select {
				case cmd := <-commands:
					results <- cmd.Start()
				case <-closed:
					return nil
				}
			}
		})
		if err != nil {
			results <- err
		}
	})
	if err := <-results; err != nil {
		return nil, nil, err
	}
	return &namespace{
		start: func(cmd *exec.Cmd) error {
			select {
			case commands <- cmd:
				return <-results
			case <-closed:
				return net.ErrClosed
			}
		},
		close: sync.OnceFunc(func() {
			close(closed)
			running.Wait()
		}),
	}, sockets, nil
}

// furnish opens ports in the new namespace of the calling thread, and gives that the addresses which they name.
func furnish(ctx context.Context, ports []Port) (*Sockets, error) {
	loopback, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(loopback)
	}
	for _, p := range ports {
		if ip := net.ParseIP(p.HostIP); err == nil && ip.IsGlobalUnicast() {
			err = netlink.AddrReplace(loopback, &netlink.Addr{IPNet: netlink.NewIPNet(ip), Flags: unix.IFA_F_NODAD})
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: set up its loopback device: %w", ErrNoNamespace, err)
	}
	return Listen(ctx, ports)
}
