package manifest

import (
	"fmt"
	"strconv"
	"strings"
)

// Round identifies one round of checkpointing. If the round is committed, it also
// identifies the checkpoint.
type Round struct {
	Cluster string
	Epoch   uint64
}

func (r Round) String() string { return fmt.Sprintf("%s@%d", r.Cluster, r.Epoch) }

// Round returns the round that made the checkpoint.
func (m *Manifest) Round() Round { return Round{Cluster: m.Cluster, Epoch: m.Epoch} }

// imagePrefix begins the names under which base images are stored. Coordinators and agents refuse
// such a name for a cluster, but all versions of the repository accept it. So no sweep overlooks a
// base image.
const imagePrefix = "-"

// ImageCluster returns what takes the place of a cluster's name in the rounds of a base image.
func ImageCluster(name string) string { return imagePrefix + name }

// ImageName is the inverse of ImageCluster. ok is false for the name of a real cluster.
func ImageName(cluster string) (name string, ok bool) { return strings.CutPrefix(cluster, imagePrefix) }

// Title names the result of a round for people: "checkpoint sim@7", or "image debian".
func (r Round) Title() string {
	if name, ok := ImageName(r.Cluster); ok {
		return "image " + name
	}
	return "checkpoint " + r.String()
}

// ParseRound is the inverse of Round.String.
func ParseRound(text string) (_ Round, ok bool) {
	cluster, digits, _ := strings.Cut(text, "@")
	epoch, err := strconv.ParseUint(digits, 10, 64)
	return Round{Cluster: cluster, Epoch: epoch}, err == nil && ValidCluster(cluster) == nil
}
