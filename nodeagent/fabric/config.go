package fabric

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/fabric/link"
)

// Defaults of Config.
const (
	// DefaultQueueBytes bounds the frames queued for a NIC while it is open, and also the
	// flooded frames beside them: a few milliseconds at 1 Gbit/s. A longer queue would
	// only add latency.
	DefaultQueueBytes = 1 << 20
	// DefaultHoldBytes bounds the frames queued for a NIC while it is gated: two
	// seconds at 1 Gbit/s, far longer than a pause.
	DefaultHoldBytes = 256 << 20
	// DefaultLinkBytes bounds the frames that a link keeps until the other node has
	// acknowledged them. It must cover bandwidth × round trip (10 Gbit/s × 1 ms =
	// 1.25 MB), but frames queued here at a cut lengthen the pause.
	DefaultLinkBytes = 4 << 20
	// DefaultTotalBytes bounds the memory of all frames in the fabric together.
	DefaultTotalBytes = 1 << 30
	// DefaultStallTime is how long a guest may leave its receive ring full while it
	// holds up others. After that, its frames are dropped. It is also how long the pace
	// of a guest that flooded frames wait for is measured. A running guest refills
	// its ring within a scheduling delay. One that does not do so for a second has no
	// driver, is halted, or runs on a badly overloaded host.
	DefaultStallTime = time.Second
)

// Config configures a Fabric. The zero value of an optional field selects the default
// written beside it.
type Config struct {
	// Node is the name by which the peers know this node. Required.
	Node string
	// Incarnation distinguishes this run of the fabric from earlier ones. Each
	// incarnation numbers its links and their records anew. Required.
	Incarnation string
	// Listener accepts the links of other nodes. The fabric closes it. Required.
	Listener net.Listener

	// ServerTLS, ClientTLS and PeerName protect links by mutual TLS. Set all three or,
	// with Plaintext, none of them.
	//
	// ServerTLS must require and verify a client certificate. PeerName reads the
	// node's name from it; a link whose hello claims another name is refused.
	ServerTLS *tls.Config
	PeerName  func(tls.ConnectionState) (string, error)
	// ClientTLS returns the configuration for a connection to the named node. It must
	// present this node's certificate and verify that the server is that node.
	ClientTLS func(node string) *tls.Config
	// AfterRevocation is given the peer's certificates of each connection, and calls end if
	// one of them is revoked before release is called. Default: none ever is.
	AfterRevocation func(chain []*x509.Certificate, end func()) (release func())
	// Plaintext makes links use bare TCP. Anyone who reaches the listener can then
	// claim any name.
	Plaintext bool

	QueueBytes int           // per NIC while open; default DefaultQueueBytes
	HoldBytes  int           // per NIC while gated; default DefaultHoldBytes
	LinkBytes  int           // per link; default DefaultLinkBytes
	TotalBytes int64         // for all NICs, links and uplinks together; default DefaultTotalBytes
	StallTime  time.Duration // default DefaultStallTime

	// Fenced reports, without waiting, whether a cluster's lease has expired. Nothing then leaves it
	// through a gateway. Default: never.
	Fenced func(cluster string) bool

	Logger hclog.Logger // nil discards all messages
}

func (c *Config) applyDefaults() {
	if c.QueueBytes == 0 {
		c.QueueBytes = DefaultQueueBytes
	}
	if c.HoldBytes == 0 {
		c.HoldBytes = DefaultHoldBytes
	}
	if c.LinkBytes == 0 {
		c.LinkBytes = DefaultLinkBytes
	}
	if c.TotalBytes == 0 {
		c.TotalBytes = DefaultTotalBytes
	}
	if c.StallTime == 0 {
		c.StallTime = DefaultStallTime
	}
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
}

// Validate reports every problem at once.
func (c Config) Validate() error {
	errs := []error{checkName("node", c.Node), checkName("incarnation", c.Incarnation)}
	if c.Listener == nil {
		errs = append(errs, errors.New("listener: missing"))
	}
	errs = append(errs, c.validateTLS()...)
	for _, l := range []struct {
		name  string
		bytes int
	}{{"queue bytes", c.QueueBytes}, {"hold bytes", c.HoldBytes}, {"link bytes", c.LinkBytes}} {
		if l.bytes < 0 {
			errs = append(errs, fmt.Errorf("%s: negative (%d)", l.name, l.bytes))
		}
	}
	if c.TotalBytes < 0 {
		errs = append(errs, fmt.Errorf("total bytes: negative (%d)", c.TotalBytes))
	}
	if c.StallTime < 0 {
		errs = append(errs, fmt.Errorf("stall time: negative (%s)", c.StallTime))
	}
	return errors.Join(errs...)
}

func (c Config) validateTLS() []error {
	if c.Plaintext {
		if c.ServerTLS != nil || c.ClientTLS != nil || c.PeerName != nil {
			return []error{errors.New("plaintext: given together with TLS")}
		}
		return nil
	}
	var errs []error
	if c.ServerTLS == nil || c.ClientTLS == nil {
		return append(errs, errors.New("server or client TLS: missing; set both, or choose plaintext"))
	}
	if c.PeerName == nil {
		errs = append(errs, errors.New("peer name: missing"))
	}
	if c.ServerTLS.ClientAuth < tls.RequireAnyClientCert {
		errs = append(errs, errors.New("server TLS: does not require a client certificate"))
	}
	if c.ServerTLS.ClientAuth == tls.RequireAnyClientCert && c.ServerTLS.VerifyConnection == nil && c.ServerTLS.VerifyPeerCertificate == nil {
		errs = append(errs, errors.New("server TLS: does not verify the client certificate"))
	}
	return errs
}

func checkName(what, name string) error {
	switch {
	case name == "":
		return fmt.Errorf("%s: missing", what)
	case len(name) > link.MaxName:
		return fmt.Errorf("%s: %d bytes, limit %d", what, len(name), link.MaxName)
	}
	return nil
}
