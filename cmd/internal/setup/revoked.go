package setup

import (
	"fmt"

	"fermata/protocol/identity"
)

// revoked returns a warning for each revoked holder that the bundles let in again.
func (b bundler) revoked(nodes []bundle) (warnings []string) {
	list, err := identity.RevocationsIn(b.dir)
	if err != nil {
		return []string{"cannot check whether the nodes are revoked: " + err.Error()}
	}
	isOut := map[identity.Peer]bool{}
	for _, e := range list.Entries() {
		isOut[e.Holder] = true
	}
	// Only a register shows which certificate of a holder is the newest: its last one.
	if issued, hasRegister, err := identity.Issued(b.dir); err == nil && hasRegister {
		for _, c := range issued {
			isOut[c.Peer] = list.Revokes(c)
		}
	}
	for _, node := range nodes {
		for _, role := range b.roles() {
			if holder := (identity.Peer{Role: role, Name: node.Name}); isOut[holder] {
				warnings = append(warnings, fmt.Sprintf(
					"a certificate of %s was revoked; if it is to stay out, remove %s and revoke it again",
					holder, node.File))
			}
		}
	}
	return warnings
}
