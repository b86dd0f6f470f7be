package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/retryable"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// searchPause lies between two turns of the search for the leader.
const searchPause = time.Second

func addConfigFlag(c *cobra.Command, file *string) {
	c.Flags().StringVar(file, "config", config.AgentPath, "configuration `FILE` of this node's\nagent")
}

// self is this node, as its agent presents it to the coordinators.
type self struct {
	name         string
	coordinators []string
	credentials  grpc.DialOption
}

func readSelf(file string) (self, error) {
	var f config.Agent
	if err := config.Read(file, &f); err != nil {
		return self{}, err
	}
	if err := f.Source(file).Enter(); err != nil {
		return self{}, err
	}
	s := self{f.Name, f.Coordinators, grpc.WithTransportCredentials(insecure.NewCredentials())}
	if !f.Plaintext {
		files := f.Files()
		id, err := identity.Load(files.Cert, files.Key, files.CA)
		if err != nil {
			return s, fault.Wrap(fault.Denied, err, "load the agent's certificate")
		}
		s.name, s.credentials = cmp.Or(s.name, id.Peer().Name), id.DialOption(identity.RoleCoordinator, "")
	}
	if s.name == "" || len(s.coordinators) == 0 {
		return s, fault.New(fault.Invalid, "%s: name or coordinators is missing", file)
	}
	return s, nil
}

// callLeader tries call with one coordinator after the other, until one leads. After each turn, it asks giveUp.
func (s self) callLeader(ctx context.Context, giveUp func(error) bool, call func(api.RegistryClient) error) error {
	return wait.Until(ctx, searchPause, func() (bool, error) {
		var errs []error
		hopeless := true
		for _, addr := range s.coordinators {
			err := s.call(addr, call)
			switch {
			case retryable.Transient.Has(err):
				hopeless = false
			case fault.ClassOf(err) == fault.Invalid: // it may be a standby that is too old for the call
			default:
				return true, err
			}
			errs = append(errs, fmt.Errorf("coordinator %s: %w", addr, err))
		}
		if err := errors.Join(errs...); hopeless || ctx.Err() != nil || giveUp(err) {
			return true, err
		}
		return false, nil
	})
}

func (s self) call(addr string, call func(api.RegistryClient) error) error {
	options := append(faultgrpc.DialOptions(), s.credentials, address.DialOption(addr))
	conn, err := grpc.NewClient(address.Target, options...)
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "coordinator %s", addr)
	}
	defer func() { _ = conn.Close() }() // its call has ended
	return call(api.NewRegistryClient(conn))
}
