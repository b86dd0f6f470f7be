package pid1

import (
	"slices"

	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/cmd/internal/container/pid1/witness"
)

// startWitness serves the SDKs of Antithesis, if a campaign has asked for that. It must precede all programs.
func (g *guest) startWitness() (err error) {
	if !slices.Contains(g.Environment.OfSpec, testimony.DirVariable) {
		return nil
	}
	if err := loadModules(g.LateModules); err != nil { // FUSE is among them
		return err
	}
	g.LateModules = nil
	g.witness, err = witness.Start(witness.Config{Table: g.table, As: g.users.ofProgram(), Console: serialPort})
	return err
}
