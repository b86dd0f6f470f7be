package nodeagent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/consolelog"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// openLog is the console of one incarnation of a guest.
type openLog struct {
	*os.File
	guest  *guest.Guest    // nil if it has been destroyed
	ended  bool            // it prints no more
	exited <-chan struct{} // closed when its process ends; nil if the agent does not learn of that
}

// findConsole opens the console that req asks for.
func (a *Agent) findConsole(req *api.ConsoleRequest) (openLog, error) {
	log, err := a.listedConsole(req)
	if req.GetEpoch() == 0 || err != nil && fault.ClassOf(err) != fault.NotFound {
		return log, err
	}
	if err == nil {
		select {
		case <-log.guest.Over(): // the file may be that of the next incarnation
			_ = log.Close() // it was only opened
		default:
			return log, nil
		}
	}
	label := consolelog.Label{Cluster: req.GetCluster(), Guest: req.GetGuest(), Epoch: req.GetEpoch()}
	f, err := consolelog.ShelfIn(a.cfg.StateDir).Open(label)
	if errors.Is(err, fs.ErrNotExist) {
		err = a.noConsole(req)
	}
	return openLog{File: f, ended: true}, err
}

// listedConsole is findConsole for a guest that is still on this node. The last lines of one that has ended while no
// agent ran may have a job's status.
func (a *Agent) listedConsole(req *api.ConsoleRequest) (log openLog, err error) {
	wanted := func(g *guest.Guest) bool { return g != nil && (req.GetEpoch() == 0 || req.GetEpoch() == g.Epoch) }
	g, absent := a.host.Find(req.GetCluster(), req.GetGuest())
	if wanted(g) {
		if log, err = openConsole(g); errors.Is(err, fs.ErrNotExist) && req.GetEpoch() != 0 {
			return log, a.noConsole(req)
		}
		return log, err
	}
	g, ended := a.host.FindLost(req.GetCluster(), req.GetGuest())
	if wanted(g) && (ended || req.GetEpoch() != 0) && len(g.Owner().Output()) > 0 {
		if f, err := os.Open(g.Owner().Output()[0]); !errors.Is(err, fs.ErrNotExist) {
			return openLog{File: f, guest: g, ended: ended}, err
		}
	}
	if absent == nil {
		absent = a.noConsole(req)
	}
	return log, absent
}

func (a *Agent) noConsole(req *api.ConsoleRequest) error {
	return fault.New(fault.NotFound, "node %s has no console of guest %s from epoch %d",
		a.cfg.Name, req.GetGuest(), req.GetEpoch())
}

// openConsole opens the console of a guest that has a Machine.
func openConsole(g *guest.Guest) (openLog, error) {
	if g.Machine.ConsolePath() == "" {
		return openLog{}, fault.New(fault.Invalid,
			"guest %s was adopted; its console output goes where its owner has directed it", g.Spec.GetName())
	}
	f, err := os.Open(g.Machine.ConsolePath())
	if err != nil {
		return openLog{}, fmt.Errorf("open console of guest %s: %w", g.Spec.GetName(), err)
	}
	return openLog{File: f, guest: g, exited: g.Machine.Exited()}, nil
}
