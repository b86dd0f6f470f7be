// Package revocation spreads the list of revoked certificates. The leader gets it from an operator, stores it for the
// other coordinators, and gives it to the agents with their leases. If the store is lost, the agents bring it back.
// Package identity verifies and enforces it.
package revocation

import (
	"bytes"
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// every is the pause between two comparisons with the store.
const every = time.Second

// List connects the revocations of a coordinator's identity with the store.
//
// Concurrency: safe for use by several goroutines.
type List struct {
	Identity *identity.Identity // nil: plain text, so there is nothing to revoke
	Store    store.Store
	Logger   hclog.Logger
}

var errPlaintext = fault.New(fault.Invalid, "this coordinator does not use certificates")

// Load returns when the stored list is in force, or ctx has ended. Its error is that of Follow.
func (l List) Load(ctx context.Context) error { return l.follow(ctx, true) }

// Follow enforces each new list in the store until ctx ends. It returns an error if the coordinator itself is revoked:
// no agent would obey it, so it must not lead.
func (l List) Follow(ctx context.Context) error { return l.follow(ctx, false) }

func (l List) follow(ctx context.Context, once bool) error {
	if l.Identity == nil {
		return nil
	}
	var known []byte
	for pause := time.Duration(0); wait.For(ctx, pause) == nil; pause = every {
		stored, err := l.Store.Revocations(ctx)
		if err != nil {
			continue // the election reports an outage
		}
		if !bytes.Equal(stored, known) {
			known = stored
			if err := l.Identity.Learn(stored); err != nil {
				l.Logger.Warn("the revocation list in etcd is not in use", "error", err)
			}
		}
		if err := l.Identity.CheckRevoked(l.Identity.Leaf()); err != nil {
			return fault.WithHint(err, "renew "+l.Identity.Files().Cert)
		}
		if once {
			break
		}
	}
	return nil
}

// Lead stores what the leader learns from agents and from its own file, until the term ends.
func (l List) Lead(t *term.Term) {
	if l.Identity == nil {
		return
	}
	saved := 0
	update := func(ctx context.Context) error {
		list := l.Identity.Revocations()
		if list.Len() == saved {
			return nil
		}
		err := l.save(ctx, t.Fence(), list)
		if err == nil {
			saved = list.Len()
		}
		return err
	}
	t.Duties.Serve(t.Context(), duty.Duty{Name: "revocations", Do: duty.Every(every, update), Log: l.Logger})
}

var errBehind = fault.New(fault.Busy, "other certificates have been revoked meanwhile; try again")

func (l List) save(ctx context.Context, f store.Fence, list identity.Revocations) error {
	return l.Store.PutRevocations(ctx, f, list.Bytes(), func(stored []byte) error {
		if !list.Covers(l.parseStored(stored)) {
			return errBehind
		}
		return nil
	})
}

// parseStored takes the list of a former authority for an empty one. Follow warns of it.
func (l List) parseStored(stored []byte) identity.Revocations {
	list, _ := l.Identity.Authority().ParseRevocations(stored)
	return list
}

func message(list identity.Revocations) *api.RevocationList {
	return &api.RevocationList{Crl: list.Bytes(), Entries: uint32(list.Len())}
}

// Get returns the list on which the next one must build.
func (l List) Get(ctx context.Context) (*api.RevocationList, error) {
	if l.Identity == nil {
		return nil, errPlaintext
	}
	der, err := l.Store.Revocations(ctx)
	if err != nil {
		return nil, err
	}
	list := l.Identity.Revocations()
	if stored := l.parseStored(der); !list.Covers(stored) {
		list = stored
	}
	return message(list), nil
}

// Put stores and enforces an operator's list. A revocation cannot be undone, so Put refuses one that would lock out
// its caller or the leader.
func (l List) Put(ctx context.Context, f store.Fence, h *history.History, der []byte) (*api.RevocationList, error) {
	if l.Identity == nil {
		return nil, errPlaintext
	}
	list, err := l.Identity.Authority().ParseRevocations(der)
	const rotate = "renew it, and then revoke its predecessors with --earlier"
	switch {
	case err != nil:
		return nil, err
	case list.Check(identity.ChainFromContext(ctx)...) != nil:
		return nil, fault.WithHint(fault.New(fault.Invalid, "that would revoke the certificate of this command"), rotate)
	case list.Check(l.Identity.Leaf()) != nil:
		return nil, fault.WithHint(fault.New(fault.Invalid, "that would revoke the certificate of the leader"), rotate)
	}
	before := l.Identity.Revocations()
	if !list.Covers(before) {
		return nil, errBehind
	}
	return message(list), h.Run(ctx, &api.Operation{Kind: history.Revoke}, func(ctx context.Context,
	) (history.Result, error) {
		if err := l.save(ctx, f, list); err != nil {
			return history.Result{}, err
		}
		return history.Result{Text: news(before, list)}, l.Identity.Learn(der)
	})
}

func news(before, after identity.Revocations) string {
	added := after.Entries()[min(before.Len(), after.Len()):]
	if len(added) == 0 {
		return "nothing new"
	}
	text := "revoked certificates of " + added[0].Holder.String()
	for _, r := range added[1:] {
		text += ", " + r.Holder.String()
	}
	return text
}

// Exchange learns the list in the heartbeat of a node, and returns that for the reply.
func (l List) Exchange(node string, theirs *api.RevocationList) *api.RevocationList {
	if l.Identity == nil || theirs == nil { // an older agent would get the whole list with each lease
		return nil
	}
	if len(theirs.GetCrl()) > 0 {
		if err := l.Identity.Learn(theirs.GetCrl()); err != nil {
			l.Logger.Warn("the revocation list of a node is not in use", "node", node, "error", err)
		}
	}
	return message(l.Identity.Revocations()).For(theirs)
}
