package cluster

import (
	"strings"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/verb"
	"fermata/protocol/typed"
)

// placement is the parsed value of --on.
type placement struct {
	guests map[string]string // node by guest
	nodes  []string          // to which the cluster is restricted, in the order given, without duplicates
}

// parseOn parses the values of --on, each a list of GUEST=NODE and NODE. Empty and repeated
// entries are errors, because a guest on the wrong node might go unnoticed for long.
func parseOn(values []string) (placement, error) {
	p := placement{guests: map[string]string{}}
	seen := map[string]bool{}
	for _, value := range values {
		entries := strings.Split(value, ",")
		if strings.Contains(value, "[") {
			var err error
			if entries, err = typed.Hosts(value, verb.MaxHosts); err != nil {
				return placement{}, app.Usagef("--on: %w", err)
			}
		}
		for _, entry := range entries {
			entry = strings.TrimSpace(entry)
			guest, node, pair := strings.Cut(entry, "=")
			switch {
			case entry == "":
				return placement{}, app.Usagef("--on %q: contains an empty entry", value)
			case !pair && seen[entry]:
				return placement{}, app.Usagef("--on %s: the node is listed twice", entry)
			case !pair:
				seen[entry] = true
				p.nodes = append(p.nodes, entry)
			case guest == "" || node == "" || strings.Contains(node, "="):
				return placement{}, app.Usagef("--on %s: want GUEST=NODE or NODE", entry)
			case p.guests[guest] != "":
				return placement{}, app.Usagef("--on %s: guest %s is placed twice", entry, guest)
			default:
				p.guests[guest] = node
			}
		}
	}
	return p, nil
}
