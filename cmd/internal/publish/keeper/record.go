package keeper

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/publish"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Choice is the value of the flag --ports.
type Choice string

// Given publishes the ports as the specification has them.
const Given Choice = "given"

const free, none Choice = "free", "none"

// Set implements pflag.Value.
func (c *Choice) Set(s string) error {
	if *c = Choice(s); !slices.Contains([]Choice{Given, free, none}, *c) {
		return errors.New("want given, free or none")
	}
	return nil
}

// String implements pflag.Value.
func (c *Choice) String() string { return string(*c) }

// Type implements pflag.Value.
func (*Choice) Type() string { return "string" }

// Of returns the ports to publish, like publish.Of.
func (c *Choice) Of(s *spec.Spec) []publish.Port {
	switch *c {
	case none:
		return nil
	case free:
		return anyFree(publish.Of(s))
	}
	return publish.Of(s)
}

func anyFree(ports []publish.Port) []publish.Port {
	for i := range ports {
		ports[i].Published = 0
	}
	return ports
}

// recordKey begins a line in the user data of a guest, behind its provenance and for the same reasons. It has no blank,
// at which YAML could fold it.
const recordKey = "#published-ports="

// record is the rest of that line. Checkpoints store it, so no field here or in publish.Port may get another name.
type record struct {
	Cluster string
	Creator string // see self
	Ports   []publish.Port
}

// Record notes the ports in a specification whose containers have been resolved since.
func Record(s *spec.Spec, ports []publish.Port) error {
	for i, g := range s.Guests {
		own := slices.DeleteFunc(slices.Clone(ports), func(p publish.Port) bool { return p.Guest != g.Name })
		if len(own) == 0 {
			continue
		}
		if !s.HasGateway(g) {
			return fault.WithHint(fault.New(fault.Invalid, "guest %s has ports, but is on no network with a gateway", g.Name),
				"give one of its networks gateway: true, or give --ports none")
		}
		line, err := json.Marshal(record{s.Name, self(), own})
		if err != nil {
			return err
		}
		seed := *g.CloudInit // guests may share it
		seed.UserData = cmp.Or(seed.UserData, provenance.Record{}.UserData()) + recordKey + string(line) + "\n"
		s.Guests[i].CloudInit = &seed
	}
	return nil
}

// self names this user on this machine.
func self() string {
	host, _ := os.Hostname() // without one, the user has to do
	return fmt.Sprintf("%d@%s", os.Geteuid(), host)
}

// Recorded returns the ports that Record has noted in the specification of a cluster or a checkpoint.
func Recorded(specYAML []byte) ([]publish.Port, error) {
	r, err := read(specYAML)
	return r.Ports, err
}

// read joins the records of all guests.
func read(specYAML []byte) (all record, _ error) {
	if !bytes.Contains(specYAML, []byte(recordKey)) {
		return all, nil
	}
	var s struct {
		Guests []struct {
			CloudInit yaml.Node `yaml:"cloud_init"`
		}
	}
	err := yaml.Unmarshal(specYAML, &s)
	for _, g := range s.Guests {
		var seed struct {
			UserData string `yaml:"user_data"`
		}
		_ = g.CloudInit.Decode(&seed) // it need not be a mapping
		if _, line, found := strings.Cut(seed.UserData, "\n"+recordKey); found && err == nil {
			var r record
			err = json.NewDecoder(strings.NewReader(line)).Decode(&r)
			all = record{r.Cluster, r.Creator, append(all.Ports, r.Ports...)}
		}
	}
	return all, fault.Wrap(fault.Corrupt, err, "read the recorded ports")
}

// portsOf returns the ports of a cluster. A branch leaves their numbers to its original.
func portsOf(c *api.Cluster) ([]publish.Port, error) {
	r, err := read(c.GetSpecYaml())
	if r.Cluster != c.GetName() {
		return anyFree(r.Ports), err
	}
	return r.Ports, err
}

// isOwn reports whether this user has asked for the ports of a cluster, on this machine. Others must not find that
// they serve them, perhaps to a whole network.
func isOwn(c *api.Cluster) bool {
	r, _ := read(c.GetSpecYaml()) // portsOf reports the error
	return r.Creator == self() && r.Cluster == c.GetName() && c.GetJob() == nil
}

// serves reports whether a keeper has the ports of a cluster. A rollback may have brought back others.
func (s status) serves(c *api.Cluster) bool {
	wanted, _ := portsOf(c) // a keeper has at least one
	return s.Created == c.GetCreatedUnixNs() && slices.EqualFunc(wanted, s.Ports, func(w, open publish.Port) bool {
		w.Published = cmp.Or(w.Published, open.Published)
		return w == open
	})
}
