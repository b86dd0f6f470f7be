package nodeagent

import (
	"testing"

	"fermata/protocol/api/apitest"
)

func TestAgent_KeepsTheContract(t *testing.T) {
	apitest.Run(t, func(t *testing.T) apitest.Node {
		b := newRig(t, 2)
		node := apitest.Node{Server: &nodeServer{agent: b.agent}, Name: b.agent.cfg.Name, Cluster: b.cluster.Name}
		for _, g := range b.cluster.Guests() {
			node.Guests = append(node.Guests, g.Spec)
		}
		return node
	})
}
