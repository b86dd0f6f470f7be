package client

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"fermata/protocol/address"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Config says where the coordinators are and how to authenticate to them.
type Config struct {
	Addresses []string       // host:port or unix:PATH; at least one
	Plaintext bool           // connect without TLS and ignore Files; only for loopback addresses and unix sockets
	Files     identity.Files // the operator's certificate and key, and the authority's certificate

	// Hint, if it is not nil, returns advice for the end of an error of the connection. The request may be nil.
	Hint func(problem Problem, request proto.Message) string
}

// Site returns the configuration for the coordinators at the addresses. The directory certs holds operator.crt,
// operator.key and ca.crt.
func Site(certs string, addresses ...string) Config {
	return Config{Addresses: addresses, Files: identity.Files{
		Cert: filepath.Join(certs, "operator.crt"),
		Key:  filepath.Join(certs, "operator.key"),
		CA:   filepath.Join(certs, identity.CACertFile),
	}}
}

// Lab returns the configuration for the lab that "fermata lab --dir" runs in dir.
func Lab(dir string) Config {
	others, _ := fs.Glob(os.DirFS(dir), "coordinator[2-9].sock") // the pattern is well-formed
	var addresses []string
	for _, name := range append([]string{"coordinator.sock"}, others...) {
		path := filepath.Join(dir, name)
		// A lab whose directory is too deep for a socket, or not on a local disk, has a link there.
		if target, _ := os.Readlink(path); filepath.IsAbs(target) {
			path = target
		}
		addresses = append(addresses, "unix:"+path)
	}
	return Site(filepath.Join(dir, "certs"), addresses...)
}

// Check returns an error (invalid) unless the addresses can be those of coordinators. It reads no file.
func (c Config) Check() error {
	if len(c.Addresses) == 0 {
		return fault.New(fault.Invalid, "no address of a coordinator")
	}
	var problems []error
	for _, addr := range c.Addresses {
		problems = append(problems, c.checkAddress(addr))
	}
	return fault.Wrap(fault.Invalid, errors.Join(problems...), "")
}

func (c Config) checkAddress(addr string) error {
	_, isUnix := address.Unix(addr)
	switch err := address.Check(addr); {
	case isUnix && err != nil:
		return fmt.Errorf("coordinator: %w", err)
	case err != nil, strings.HasPrefix(addr, ":"):
		return fmt.Errorf("coordinator %q: want host:port or unix:PATH", addr)
	}
	if c.Plaintext {
		return identity.PlaintextAllowed(addr)
	}
	return nil
}

func (c Config) credentials() ([]grpc.DialOption, error) {
	if c.Plaintext {
		return []grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			// With TLS, the authority is the name in the certificate. Without it, gRPC
			// would use the address, but the path of a socket is not a valid authority.
			grpc.WithAuthority("coordinator"),
		}, nil
	}
	id, err := identity.Load(c.Files.Cert, c.Files.Key, c.Files.CA)
	var path *fs.PathError
	switch {
	case errors.Is(err, fs.ErrNotExist) && errors.As(err, &path):
		return nil, c.hinted(NoCertificate, nil,
			fault.New(fault.Denied, "no operator certificate: %s does not exist", path.Path))
	case err != nil:
		return nil, fault.Wrap(fault.Denied, err, "")
	}
	return []grpc.DialOption{id.DialOption(identity.RoleCoordinator, "")}, nil
}
