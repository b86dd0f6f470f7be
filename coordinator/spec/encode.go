package spec

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// These types define the canonical form of the file and the order of its keys.
type (
	fileSpec struct {
		Name      string        `yaml:"name"`
		Networks  []fileNetwork `yaml:"networks,omitempty"`
		Guests    []*yaml.Node  `yaml:"guests"`
		Placement filePlacement `yaml:"placement"`
		Policies  filePolicies  `yaml:"policies"`
	}
	fileNetwork struct {
		Name    string `yaml:"name"`
		MTU     uint32 `yaml:"mtu,omitempty"`
		Uplink  string `yaml:"uplink,omitempty"`
		Outside string `yaml:"outside,omitempty"`
		Bridge  string `yaml:"bridge,omitempty"`

		Transport string `yaml:"transport,omitempty"`
		Queues    uint32 `yaml:"queues,omitempty"`

		Gateway *fileGateway `yaml:"gateway,omitempty"`
	}
	filePlacement struct {
		Policy       string `yaml:"policy"`
		AntiAffinity string `yaml:"anti_affinity,omitempty"`
	}
	filePolicies struct {
		PauseBudget string `yaml:"pause_budget"`
		SkewBudget  string `yaml:"skew_budget"`
		Outside     string `yaml:"outside"`

		GuestTimeout time.Duration `yaml:"guest_timeout,omitempty"`
		Checkpoint   *fileSchedule `yaml:"checkpoint,omitempty"`
		Recovery     *fileRecovery `yaml:"recovery,omitempty"`
		Fence        Fence         `yaml:"fence,omitempty"`
	}
	fileRange struct {
		Start string `yaml:"start"`
		Size  string `yaml:"size"`
	}
	fileDisk struct {
		Name     string `yaml:"name"`
		Image    string `yaml:"image,omitempty"`
		Path     string `yaml:"path,omitempty"`
		Format   string `yaml:"format,omitempty"`
		Size     string `yaml:"size,omitempty"`
		Bus      string `yaml:"bus,omitempty"`
		CDROM    bool   `yaml:"cdrom,omitempty"`
		ReadOnly bool   `yaml:"read_only,omitempty"`
		NoFlush  bool   `yaml:"no_flush,omitempty"`
		Werror   string `yaml:"werror,omitempty"`
		Rerror   string `yaml:"rerror,omitempty"`
		Quota    string `yaml:"quota,omitempty"`
	}
	fileNIC struct {
		Network string `yaml:"network"`
		Name    string `yaml:"name"`
		MAC     string `yaml:"mac"`

		Aliases []string `yaml:"aliases,omitempty,flow"`
		Address string   `yaml:"address,omitempty"`
	}
)

// Encode returns the canonical form: equal specifications have equal bytes, and Decode
// returns an equal Spec. It returns an error if the form is larger than the limit of
// Decode.
func (s *Spec) Encode() ([]byte, error) {
	f := fileSpec{
		Name:      s.Name,
		Placement: filePlacement{Policy: string(s.Policy), AntiAffinity: string(s.AntiAffinity)},
		Policies: filePolicies{
			PauseBudget: s.Policies.PauseBudget.String(), SkewBudget: s.Policies.SkewBudget.String(), Outside: s.Policies.Outside.String(),
			Checkpoint: fileScheduleOf(s.Policies.Checkpoint), Recovery: fileRecoveryOf(s.Policies.Recovery), Fence: s.Policies.Fence,
			GuestTimeout: s.Policies.GuestTimeout,
		},
	}
	for _, n := range s.Networks {
		network := fileNetwork{Name: n.Name, MTU: n.MTU, Uplink: n.Uplink, Bridge: n.Bridge, Gateway: n.Gateway.file()}
		network.Transport, network.Queues = string(n.Transport), n.Queues
		if n.OpenMTU {
			network.MTU = 0
		}
		if n.Uplink != "" || n.Gateway != nil {
			network.Outside = n.Outside.String()
		}
		f.Networks = append(f.Networks, network)
	}
	for i := range s.Guests {
		entry, err := s.Guests[i].canonical()
		if err != nil {
			return nil, fmt.Errorf("encode cluster %s: %w", s.Name, err)
		}
		f.Guests = append(f.Guests, entry)
	}
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(f); err != nil {
		return nil, fmt.Errorf("encode cluster %s: %w", s.Name, err)
	}
	if err := enc.Close(); err != nil {
		return nil, fmt.Errorf("encode cluster %s: %w", s.Name, err)
	}
	if b.Len() > MaxBytes {
		return nil, fmt.Errorf("cluster %s has %d guests, which take %d bytes when written out; at most %d are allowed", s.Name, len(s.Guests), b.Len(), MaxBytes)
	}
	return b.Bytes(), nil
}

// leastBytes returns a lower bound for the size of the guest in the canonical form. It counts what can be
// large, so that Decode can refuse a few lines that would take gigabytes to encode.
func (g *Guest) leastBytes() int {
	const item = len("- size: 4KiB\n  start: 0x0\n") // no range, disk or card is shorter
	n := len(g.Kernel) + len(g.Initrd) + len(g.Cmdline) + item*(len(g.ExcludedMemory)+len(g.Disks)+len(g.NICs))
	for _, d := range g.Disks {
		n += len(d.Path)
	}
	for _, card := range g.NICs {
		n += len(card.Aliases)
	}
	n += g.CloudInit.bytes() + g.Container.bytes()
	if g.Hooks != nil {
		for _, word := range slices.Concat(g.Hooks.Before, g.Hooks.After) {
			n += len(word) + len(", ")
		}
	}
	return n
}

func fileDisks(g *Guest) (out []fileDisk) {
	for _, d := range g.Disks {
		disk := fileDisk{
			Name: d.Name, Image: d.Image, Path: escape(d.Path), Format: d.Format, Bus: d.Bus, CDROM: d.CDROM,
			ReadOnly: d.ReadOnly, NoFlush: d.NoFlush, Werror: d.WriteError, Rerror: d.ReadError,
		}
		if d.SizeBytes != 0 {
			disk.Size = formatSize(d.SizeBytes)
		}
		if d.QuotaBytes != 0 {
			disk.Quota = formatSize(d.QuotaBytes)
		}
		out = append(out, disk)
	}
	return out
}

func fileNICs(g *Guest) (out []fileNIC) {
	for _, n := range g.NICs {
		card := fileNIC{Network: n.Network, Name: n.Name, MAC: n.MAC, Aliases: strings.Fields(n.Aliases)}
		if n.Address.IsValid() {
			card.Address = n.Address.String()
		}
		out = append(out, card)
	}
	return out
}

func fileRanges(g *Guest) (out []fileRange) {
	for _, r := range g.ExcludedMemory {
		out = append(out, fileRange{Start: fmt.Sprintf("%#x", r.Off), Size: formatSize(uint64(r.Len))})
	}
	return out
}
