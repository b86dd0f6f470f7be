package identity

import "strings"

// forViewers reports whether a viewer may call a method. A new method is closed to viewers until it is listed here.
// Trace and Attach stay closed: they hand out the frames of guests and the keys for logging in.
func forViewers(method string) bool {
	name, ofOperators := strings.CutPrefix(method, "/fermata.v1.Operator/")
	switch name {
	case "ListClusters", "GetCluster", "ListCheckpoints", "GetCheckpoint", "ListNodes", "GetNode", "ReadHistory",
		"ListOperations", "GetOperation", "ListInjections", "Console", "Screenshot", "GetRevocations", "Browse",
		"GetImage":
		return ofOperators
	}
	return false
}
