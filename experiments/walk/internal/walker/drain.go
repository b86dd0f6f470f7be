package walker

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/api"
)

// drained is a cluster in the report of a drain.
type drained struct {
	Name, Waiting string
	Final         bool
	NotFinal      string `json:"not_final"`
	NotDurable    bool   `json:"not_durable"`
}

func (a *act) drainNode() error {
	node := a.guest().GetNode()
	return a.clear(command{line: "node drain " + node}, node)
}

// leave drains a node that has a deadline, mostly at the node's own request.
func (a *act) leave() error {
	node := a.guest().GetNode()
	return a.clear(a.within(a.leaving(node)), node)
}

func (a *act) leaving(node string) string {
	return a.pick("node drain "+node, a.asNode("leave", node), a.asNode("leave", node))
}

// waitForRoom takes all nodes away, and gives one back. The clusters must go on by themselves.
func (a *act) waitForRoom() error {
	var nodes []string
	for _, n := range a.rig.Nodes {
		nodes = append(nodes, n.Name)
	}
	last := a.guest().GetNode()
	away, back := "node drain "+strings.Join(nodes, " "), "node uncordon "+last
	if a.oneIn(2) {
		others := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == last })
		a.note(func(t *turn) { t.cordoned = append(t.cordoned, others...) })
		if err := a.run("node cordon %s", strings.Join(others, " ")); err != nil {
			return err
		}
		away, back, nodes = a.asNode("leave", last), a.asNode("return", last), []string{last}
	}
	if err := a.clear(a.within(away), nodes...); err != nil {
		return err
	}
	if a.shared { // the faults may hit the restart, too
		err := a.run("%s", back)
		a.sleep(a.usual / 2)
		return err
	}
	if err := cmp.Or(a.awaitState(api.ClusterState_CLUSTER_STATE_WAITING), a.checkEnded()); err != nil {
		return err
	}
	if err := a.mustRefuseAll("checkpoint $", "cluster start $", "cluster delete $"); err != nil {
		return err
	}
	if err := a.run("%s", back); err != nil {
		return err
	}
	return a.awaitState(api.ClusterState_CLUSTER_STATE_RUNNING)
}

// asNode returns a command that uses the settings and the certificate of a node.
func (a *act) asNode(verb, node string) string {
	return fmt.Sprintf("node %s --config %s", verb, a.rig.Path(node+".yaml"))
}

// within gives a command a deadline. A disturbed one often gets a deadline that it may miss. Any other must save all
// clusters at its first attempt, unless a disturbance foils that.
func (a *act) within(line string) command {
	if a.shared && a.oneIn(2) {
		line += fmt.Sprint(" --within ", a.lease()*time.Duration(1+a.rand.IntN(4)))
		return command{line: line, excuse: excuse.Overdue}
	}
	return command{line: fmt.Sprint(line, " --within ", a.patience()), inTime: true}
}

func (a *act) awaitState(want api.ClusterState) error {
	return a.await(a.ctx, model.Stuck, func() error {
		c, err := ask(a.ctx, a.walker, api.OperatorClient.GetCluster, &api.GetClusterRequest{Name: a.cluster})
		if err == nil && c.GetState() != want {
			err = fmt.Errorf("want %s, but %s", want, model.Describe(c))
		}
		return err
	})
}

// checkEnded checks that the cluster has left no QEMU.
func (a *act) checkEnded() error {
	left, most := 0, (len(a.clusters)-1)*len(a.guests)
	for _, n := range a.rig.Nodes {
		left += len(n.Processes(rig.QEMU))
	}
	if left > most {
		return model.Leak.Found("cluster %s is waiting, but there are %d guests", a.cluster, left)
	}
	return nil
}

// clear runs a command that cordons nodes, and takes the clusters off them.
func (a *act) clear(c command, nodes ...string) error {
	restore := func(cluster string, from time.Time, final bool) {
		a.note(func(t *turn) {
			t.Restores = append(t.Restores, model.Restore{
				Span: model.Span{From: from}, Cluster: cluster, Source: model.Fresh, Choice: model.Latest, Final: final,
			})
		})
	}
	a.note(func(t *turn) { t.cordoned = append(t.cordoned, nodes...) })
	end := a.stampAll()
	line, inTime := c.line, c.inTime
	c.reports, c.failed = true, func(from time.Time) {
		a.note(func(t *turn) { t.mayFall = true })
		for _, c := range a.clusters {
			restore(c.GetName(), from, false)
		}
	}
	rep, err := a.call(c)
	if end(); err != nil {
		return err
	}
	all := rep.Clusters
	for _, n := range rep.Nodes {
		all = append(all, n.Clusters...)
	}
	for _, c := range all {
		// If several nodes are drained, only the one that has saved a cluster reports how.
		final := slices.ContainsFunc(all, func(o drained) bool { return o.Name == c.Name && o.Final })
		restore(c.Name, rep.span.From, final)
		for what, is := range map[string]bool{
			"final": c.Final, "not-final": c.NotFinal != "", "waiting": c.Waiting != "", "not-durable": c.NotDurable,
		} {
			if is {
				a.saw("clusters drained", what)
			}
		}
		switch {
		case c.NotFinal == "" && !(c.NotDurable && inTime), a.isUpset():
		case c.NotFinal != "":
			return model.FailedStep.Found("fermata %s: cluster %s has repeated work: %s", line, c.Name, c.NotFinal)
		default:
			return model.FailedRescue.Found("fermata %s: the checkpoint of %s is not durable", line, c.Name)
		}
	}
	return nil
}
