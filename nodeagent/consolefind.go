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
	guest  *guest.Guest
	ended  bool            // it prints no more
	exited <-chan struct{} // closed when its process ends; nil if the agent does not learn of that
}

// findConsole opens the console that req asks for. The last lines of a guest that has ended while no agent ran may have
// a job's status.
func (a *Agent) findConsole(req *api.ConsoleRequest) (log openLog, err error) {
	g, absent := a.host.Find(req.GetCluster(), req.GetGuest())
	if isWanted(g, req) {
		if log, err = openConsole(g); errors.Is(err, fs.ErrNotExist) && req.GetEpoch() != 0 {
			return log, a.noConsole(req)
		}
		return log, err
	}
	g, ended := a.host.FindLost(req.GetCluster(), req.GetGuest())
	if isWanted(g, req) && (ended || req.GetEpoch() != 0) && len(g.Owner().Output()) > 0 {
		if f, err := os.Open(g.Owner().Output()[0]); !errors.Is(err, fs.ErrNotExist) {
			return openLog{File: f, guest: g, ended: ended}, err
		}
	}
	if absent == nil {
		absent = a.noConsole(req)
	}
	return log, absent
}

// findSavedConsole returns what the checkpoint from which a guest was restored has of its console.
func (a *Agent) findSavedConsole(req *api.ConsoleRequest) ([]*api.ConsoleChunk, error) {
	g, absent := a.host.Find(req.GetCluster(), req.GetGuest())
	if absent != nil {
		g, _ = a.host.FindLost(req.GetCluster(), req.GetGuest())
	}
	if !isWanted(g, req) {
		return nil, a.noConsole(req)
	}
	pieces, err := consolelog.Placed(g.Dir)
	select {
	case <-g.Over(): // its directory may be that of the next incarnation
		return nil, a.noConsole(req)
	default:
	}
	if err != nil {
		return nil, fmt.Errorf("read the saved console of guest %s: %w", req.GetGuest(), err)
	}
	return pieces, nil
}

// isWanted accepts nil for g.
func isWanted(g *guest.Guest, req *api.ConsoleRequest) bool {
	return g != nil && (req.GetEpoch() == 0 || req.GetEpoch() == g.Epoch)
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
