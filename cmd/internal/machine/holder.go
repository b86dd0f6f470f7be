package machine

import (
	"slices"
	"time"

	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// checkHolder warns of a misspelled role or name, whose revocation would leave the real holder's certificates valid.
// It refuses nothing, because a register may be incomplete. It returns the certificates that the authority knows.
func (r revoker) checkHolder() []identity.Certificate {
	holder := r.holder()
	if holder.Role == identity.RoleJob { // agents issue those
		return nil
	}
	issued, hasRegister, err := identity.Issued(r.dir)
	if err != nil {
		r.Env.Notice("warning: cannot check the name %s and its other roles: %v", r.name, err)
		return nil
	}
	if !slices.ContainsFunc(issued, func(c identity.Certificate) bool { return c.Peer == holder }) {
		hint := "check the role and the name"
		if meant, found := meantHolder(holder, issued); found {
			hint = "check whether you mean " + meant.String()
		}
		r.Env.Notice("warning: %s has no record of a certificate of %s; %s", r.dir, holder, hint)
	}
	if !hasRegister {
		r.Env.Notice("warning: cannot check the other roles of %s, because %s has no %s",
			r.name, r.dir, identity.IssuedFile)
	}
	return issued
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
