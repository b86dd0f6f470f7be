package history

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/site"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

// maxHookQueue bounds the entries that wait for one command.
const maxHookQueue = 256

// Hook is a command that the leader runs for entries of some kinds, one after the other. The command
// gets the EntryDocument on standard input. If it fails, it is not run again for that entry.
type Hook struct {
	Kinds   []string
	Command site.Command
}

// Validate reports every problem at once.
func (k Hook) Validate() error {
	errs := []error{k.Command.Validate()}
	if len(k.Kinds) == 0 {
		errs = append(errs, errors.New("events: missing"))
	}
	for _, kind := range k.Kinds {
		if !slices.Contains(Kinds(), kind) {
			errs = append(errs, fmt.Errorf("events: %q is unknown; the closest is %s", kind, text.Closest(kind, Kinds())))
		}
	}
	return errors.Join(errs...)
}

// hook is a Hook with the entries that wait for it.
type hook struct {
	Hook
	queue chan *api.HistoryEntry
}

// offer queues an entry if it is of one of the hook's kinds. It does not block.
func (k hook) offer(e *api.HistoryEntry, log hclog.Logger) {
	if !slices.Contains(k.Kinds, e.GetKind()) {
		return
	}
	select {
	case k.queue <- e:
	default:
		log.Error("a command of on_event does not keep up, and misses an event", "command", k.Command.Args[0], "kind", e.GetKind(), "number", e.GetNumber())
	}
}

// run runs the command for each queued entry until ctx ends.
func (k hook) run(ctx context.Context, log hclog.Logger) {
	for {
		select {
		case <-ctx.Done():
			return
		case e := <-k.queue:
			doc, err := json.Marshal(OfEntry(e))
			if err == nil {
				err = k.Command.Run(ctx, append(doc, '\n'))
			}
			if err != nil {
				log.Error("a command of on_event has failed", "kind", e.GetKind(), "number", e.GetNumber(), "error", err)
			}
		}
	}
}
