package control

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// settings are the flags of "lab start". The lab keeps them, because any command may have to start it again. Zero
// stands for the default.
type settings struct {
	Nodes          int      `json:"nodes,omitempty"`
	NodeMemoryMiB  int64    `json:"node_memory_mib,omitempty"`
	NodeCaptureMiB int64    `json:"node_capture_mib,omitempty"`
	NATAllow       []string `json:"nat_allow,omitempty"`
}

// config always allows NAT. Only its user can ask the lab for that, and guests get no further than that user would.
func (s settings) config(l ownlab.Lab) lab.Config {
	return lab.Config{
		Dir: l.Dir, Rootless: true, Cache: l.Home.Cache(), NAT: true, NATAllow: s.NATAllow,
		Nodes: s.Nodes, NodeMemoryMiB: s.NodeMemoryMiB, NodeCaptureMiB: s.NodeCaptureMiB,
	}
}

func settingsFile(l ownlab.Lab) string { return filepath.Join(l.Dir, "settings.json") }

func readSettings(l ownlab.Lab) (s settings, _ error) {
	data, err := os.ReadFile(settingsFile(l))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	} else if err == nil {
		err = json.Unmarshal(data, &s)
	}
	return s, fault.WithHint(fault.Wrap(fault.Invalid, err, "read %s", text.Shown(settingsFile(l))),
		`"fermata lab start --nodes 2" writes it again`)
}

func (s settings) write(l ownlab.Lab) error {
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return atomicfile.Write(settingsFile(l), append(data, '\n'), atomicfile.Options{Durable: true})
}
