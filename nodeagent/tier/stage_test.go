package tier

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// onlyCopy returns a partner with one part, and a function that stages that part without the help of other nodes.
func onlyCopy(t *testing.T) (p *pair, stage func() error) {
	p = newPair(t)
	_, err := p.round(noise(1 << 16))
	p.check(err)
	held := &api.HeldPart{}
	for _, part := range p.partner.parts {
		held.Part = part
	}
	return p, func() error { return p.partner.stage(t.Context(), held, storage.NewMeter(0, nil)) }
}

// hide puts a directory in the place of the partner's file that matches, so that reads fail.
func (p *pair) hide(pattern string) (restore func()) {
	paths, err := filepath.Glob(filepath.Join(p.partner.dir, pattern))
	p.check(err)
	aside := filepath.Join(p.TempDir(), "aside")
	p.check(os.Rename(paths[0], aside))
	p.check(os.Mkdir(paths[0], 0o700))
	return func() {
		p.check(os.RemoveAll(paths[0]))
		p.check(os.Rename(aside, paths[0]))
	}
}

func TestStage_KeepsWhatItCannotRead(t *testing.T) {
	for name, pattern := range map[string]string{"pack": "*pack", "directory": ".", "part": "*" + partSuffix} {
		t.Run(name, func(t *testing.T) {
			p, stage := onlyCopy(t)
			restore := p.hide(pattern)
			if name == "part" { // only a new agent reads it
				p.check(p.partner.Close())
			}
			if class := fault.ClassOf(stage()); class == fault.None || class == fault.Corrupt {
				t.Errorf("class %s, want a failure that is no damage", class)
			}
			restore()
			p.check(stage())
		})
	}
}

func TestStage_ReportsARemovedTierAsLost(t *testing.T) {
	p, stage := onlyCopy(t)
	p.check(os.RemoveAll(p.partner.dir))
	if err := stage(); fault.ClassOf(err) != fault.Corrupt {
		t.Errorf("%v, want the class corrupt", err)
	}
}
