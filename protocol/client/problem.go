package client

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/fault"
)

// Problem says what is wrong with the connection to a coordinator.
type Problem int

// The problems that Config.Hint is asked about.
const (
	NoCertificate Problem = iota + 1 // one of Config.Files does not exist
	NeedsTLS                         // the coordinator requires certificates
	NoTLS                            // the coordinator does not use certificates
	Untrusted                        // the coordinator's certificate cannot be verified
	Refused                          // the coordinator refuses the operator's certificate
	Unreachable                      // the request was not sent
	Lost                             // the connection broke before the answer arrived
)

// explain replaces an error of the connection to the coordinator at addr, which comes from gRPC or TLS, by one that
// an operator understands. It is not called for errors that the coordinator itself returned.
func (c Config) explain(addr string, broken error) (Problem, error) {
	at := "the coordinator at " + addr
	says := func(words ...string) bool {
		return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(broken.Error(), w) })
	}
	switch {
	case c.Plaintext && says("error reading server preface"):
		return NeedsTLS, fault.New(fault.Invalid, "%s requires certificates", at)
	case says("first record does not look like a TLS handshake"):
		return NoTLS, fault.New(fault.Invalid, "%s does not use certificates", at)
	case says("x509: certificate signed by unknown authority", "x509: certificate is", " is revoked"):
		return Untrusted, fault.New(fault.Denied, "%s has a certificate that %s cannot verify (%w)", at, c.Files.CA, broken)
	case says("remote error: tls: "):
		return Refused, fault.New(fault.Denied, "%s refuses the certificate %s (%w)", at, c.Files.Cert, broken)
	case fault.ClassOf(broken) == fault.Unavailable:
		return Unreachable, fault.New(fault.Unavailable, "cannot reach %s: %w", at, broken)
	}
	return Lost, lostError{fault.Wrap(fault.ClassOf(broken), broken, "lost the connection to %s", at)}
}

func (c Config) hinted(problem Problem, request proto.Message, err error) error {
	if c.Hint == nil {
		return err
	}
	return fault.WithHint(err, c.Hint(problem, request))
}

// lostError reports that a connection broke after a request was sent and before the answer arrived. The request may
// have been carried out.
type lostError struct{ error }

func (e lostError) Unwrap() error { return e.error }
