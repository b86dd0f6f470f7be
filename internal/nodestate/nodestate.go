// Package nodestate names the state of a node. The command line, the page and the metrics all take it from here.
package nodestate

import "fermata/protocol/api"

// State is the word that users see.
type State string

// The states. A node has the first one that applies.
const (
	Lost         State = "lost"
	NoRepository State = "no-repository"
	Cordoned     State = "cordoned"
	Alive        State = "alive"
)

// Of returns the state of a node that has reported info, and holds a lease or not.
func Of(info *api.NodeInfo, leased bool) State {
	switch {
	case !leased:
		return Lost
	case info.GetRepositoryProblem() != "":
		return NoRepository
	case info.GetCordon() != "":
		return Cordoned
	}
	return Alive
}
