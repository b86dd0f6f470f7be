package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/web"
	"fermata/coordinator/web/front"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

func (s *operatorServer) Browse(ctx context.Context, req *api.BrowseRequest) (*api.BrowseReply, error) {
	site := web.Site{Operator: s, Store: s.c.store, Archive: s.c.archive, May: func(string) error { return nil }}
	if s.c.cfg.Identity != nil {
		caller, err := identity.PeerFromContext(ctx)
		if err != nil {
			return nil, fault.Wrap(fault.Denied, err, "")
		}
		// A page may stay open for months, on one connection.
		if time.Now().After(identity.ChainFromContext(ctx)[0].NotAfter) {
			return nil, fault.New(fault.Denied, "the certificate of %s has expired", caller)
		}
		rules := identity.ServiceRules()
		site.Caller, site.May = caller.String(), func(method string) error { return rules.Allow(caller, method) }
	}
	// Reading is no work of the term: a repository that hangs must not keep the term from ending.
	l, err := s.c.leading(ctx)
	if err != nil {
		return nil, err
	}
	site.Nodes, site.History, site.Plans, site.Now = l.nodes, l.history, &l.plans, s.c.cfg.Clock.Now()
	return site.Browse(ctx, req)
}

func (c *Config) validateWeb() error {
	switch _, isUnix := address.Unix(c.WebListen); {
	case c.WebListen == "":
		return nil
	case c.Plaintext:
		return errors.New("needs certificates; without them, use fermata ui")
	case isUnix:
		return fmt.Errorf("%s: want HOST:PORT", c.WebListen)
	}
	return address.Check(c.WebListen)
}

// serveWeb serves browsers that have a certificate until ctx ends, if that is configured.
func (c *Coordinator) serveWeb(ctx context.Context) error {
	if c.cfg.WebListen == "" {
		return nil
	}
	l, err := listen(c.cfg.WebListen)
	if err != nil {
		return fmt.Errorf("web: %w", err)
	}
	c.log.Info("serving the web page", "address", l.Addr().String())
	return front.ServeTLS(ctx, l, c.cfg.Identity, (&operatorServer{c: c}).Browse)
}
