package lab

import (
	"errors"
	"net/netip"

	"fermata/cmd/internal/rootless"
)

// loopback is the network of a lab without privileges. All daemons stay in the machine's namespace, and have free
// ports. Other users reach those, too, so nothing may listen there without mutual TLS.
type loopback struct{ reserved []rootless.Port }

func (l *loopback) coordinator(int) (p place, err error) {
	err = l.reserve(&p.service, &p.metrics)
	return p, err
}

func (l *loopback) node(int) (p place, err error) {
	err = l.reserve(&p.service, &p.fabric, &p.metrics)
	return p, err
}

// reserve keeps the ports until Close, so that a daemon that is started again gets the same.
func (l *loopback) reserve(addresses ...*string) error {
	for _, address := range addresses {
		port, err := rootless.Reserve(netip.AddrFrom4([4]byte{127, 0, 0, 1}))
		if err != nil {
			return err
		}
		l.reserved, *address = append(l.reserved, port), port.String()
	}
	return nil
}

// Close ends the reservations.
func (l *loopback) Close() (err error) {
	for _, port := range l.reserved {
		err = errors.Join(err, port.Close())
	}
	return err
}

// checkLoopback refuses what that network cannot do, or not safely.
func (c *Config) checkLoopback() error {
	var errs []error
	if len(c.Bridges) > 0 {
		errs = append(errs, errors.New("--bridge needs root, because it creates network devices"))
	}
	if c.KernelNetwork {
		errs = append(errs, errors.New("--kernel-network needs root, because it creates network devices"))
	}
	if c.FabricPlaintext {
		errs = append(errs, errors.New("--fabric-plaintext needs root, "+
			"because other users could reach the guests of a lab that has no network namespace"))
	}
	if c.runsEtcd() {
		errs = append(errs, errors.New("--coordinators needs root or --etcd, "+
			"because other users could reach the etcd of a lab that has no network namespace"))
	}
	return errors.Join(errs...)
}
