package nodeagent

import (
	"path/filepath"

	"fermata/protocol/api"
	"fermata/protocol/identity"
)

// revocations is the state of the exchange of revocation lists with the leader. Only register uses it.
type revocations struct {
	leaders *api.RevocationList // in the latest reply
	saved   int                 // entries in the file
}

// revocationsFile keeps the list for the next agent, and for the data plane.
func (c Config) revocationsFile() string { return filepath.Join(c.StateDir, identity.RevocationsFile) }

// offerRevocations returns the list for a heartbeat.
func (a *Agent) offerRevocations() *api.RevocationList {
	if a.cfg.Identity == nil {
		return nil
	}
	list := a.cfg.Identity.Revocations()
	return (&api.RevocationList{Crl: list.Bytes(), Entries: uint32(list.Len())}).For(a.revocations.leaders)
}

// learnRevocations enforces and saves the list in the reply to a heartbeat. After an error, the next one tries again.
func (a *Agent) learnRevocations(leaders *api.RevocationList) {
	id := a.cfg.Identity
	if a.revocations.leaders = leaders; id == nil {
		return
	}
	if err := id.Learn(leaders.GetCrl()); err != nil {
		a.log.Warn("the coordinator's revocation list is not in use", "error", err)
	}
	list := id.Revocations()
	if list.Len() == a.revocations.saved {
		return
	}
	if err := list.Write(a.cfg.revocationsFile()); err != nil {
		a.log.Warn("cannot save the revocation list", "error", err)
		return
	}
	a.revocations.saved = list.Len()
	a.log.Info("revocation list is in force", "entries", list.Len())
}
