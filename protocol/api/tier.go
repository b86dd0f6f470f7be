package api

import (
	"fermata/protocol/round"
	"fermata/protocol/tier"
)

// LevelTransient is the Level of a checkpoint that is only in the tiers of nodes.
const LevelTransient = "transient"

// LevelName returns the name of a Level for people and scripts.
func LevelName(level string) string {
	if level == "" {
		return "stable"
	}
	return level
}

// Domain returns the options of a member. They are zero if x is nil.
func (x *TransientRound) Domain() round.Transient {
	return round.Transient{
		BegunUnixNS: x.GetBegunUnixNs(), Base: x.GetBase(),
		KeepFrom: x.GetKeep().GetFrom(), Draining: x.GetKeep().GetDraining(),
		Partner: x.GetPartner().GetNode(), Address: x.GetPartner().GetAddress(), Releases: x.GetReleases(),
	}
}

// Domain is the inverse of TierKeepOf.
func (x *TierKeep) Domain() tier.Keep { return tier.Keep{From: x.GetFrom(), Draining: x.GetDraining()} }

// TierKeepOf returns the form on the wire.
func TierKeepOf(cluster string, k tier.Keep) *TierKeep {
	return &TierKeep{Cluster: cluster, From: k.From, Draining: k.Draining}
}

// Usable reports whether the node has a tier in which it can keep transient checkpoints.
func (x *NodeTier) Usable() bool { return x.GetSizeBytes() > 0 && x.GetProblem() == "" }
