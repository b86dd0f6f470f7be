package walker

import (
	"fermata/coordinator/spec"
	"fermata/experiments/walk/internal/direct"
)

func (a *act) callDirectly() error {
	if len(a.rig.Nodes) < 2 {
		return errSkipped
	}
	s, err := spec.Stored(a.cluster, a.clusterNamed(a.cluster).GetSpecYaml())
	if err != nil {
		return err
	}
	order := a.rand.Perm(len(a.rig.Nodes))
	return direct.Walk{
		Rig: a.rig, Node: a.rig.Nodes[order[0]], Peer: a.rig.Nodes[order[1]], Cluster: a.newName("direct"),
		Accel: a.Accel, Machine: s.Guests[0].Machine, CPU: s.Guests[0].CPU, PlainFabric: a.Settings.PlainFabric,
		Patience: a.patience(), Log: a.log, Await: a.await,
	}.Run(a.ctx)
}
