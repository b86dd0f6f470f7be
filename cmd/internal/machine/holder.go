package machine

import (
	"slices"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// checkHolder guards against a misspelled role or name, whose revocation would leave the real holder's certificates
// valid. It returns the certificates that the authority knows.
func (r revoker) checkHolder() ([]identity.Certificate, error) {
	holder := r.holder()
	if holder.Role == identity.RoleJob { // agents issue those
		return nil, nil
	}
	issued, hasRegister, err := identity.Issued(r.dir)
	if r.force {
		return issued, nil
	}
	if err != nil {
		return nil, fault.WithHint(err, "add --force to revoke without checking the name")
	}
	if slices.ContainsFunc(issued, func(c identity.Certificate) bool { return c.Peer == holder }) {
		return issued, nil
	}
	hint := "check the role and the name"
	if meant, found := meantHolder(holder, issued); found {
		hint = "check whether you mean " + meant.String()
	}
	if hasRegister {
		err := fault.New(fault.NotFound, "the authority in %s has issued no certificate to %s", r.dir, holder)
		return nil, fault.WithHint(err, hint+", or add --force")
	}
	r.Env.Notice("warning: %s has no certificate of %s, and no record of those elsewhere; %s", r.dir, holder, hint)
	return issued, nil
}

// meantHolder returns the holder with the most similar name, in the typed role if there is a choice.
func meantHolder(typed identity.Peer, issued []identity.Certificate) (meant identity.Peer, found bool) {
	var names []string
	for _, c := range issued {
		names = append(names, c.Peer.Name)
	}
	name := text.Near(typed.Name, names)
	for _, c := range issued {
		if c.Peer.Name == name && meant.Role != typed.Role {
			meant, found = c.Peer, true
		}
	}
	return meant, found
}

// noteOtherRoles warns of each role in which the revoked name still has a valid certificate.
func (r revoker) noteOtherRoles(issued []identity.Certificate, list identity.Revocations, now time.Time) {
	noted := map[identity.Role]bool{r.holder().Role: true}
	for _, c := range issued {
		if c.Peer.Name == r.name && !noted[c.Peer.Role] && now.Before(c.NotAfter) && !list.Revokes(c) {
			noted[c.Peer.Role] = true
			r.Env.Notice("warning: %s still has a valid certificate of role %s", r.name, c.Peer.Role)
		}
	}
}
