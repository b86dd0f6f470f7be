package faultgrpc

import (
	"strings"

	"fermata/protocol/fault"
)

// daemons names the daemon that serves each service of fermata.proto.
var daemons = map[string]string{
	"fermata.v1.Operator": "coordinator",
	"fermata.v1.Registry": "coordinator",
	"fermata.v1.Node":     "agent",
}

// tooOld returns the error for a daemon that serves a service, but lacks the method that was called.
// It returns nil if message has another cause. Only the text of grpc.Server tells an unknown method from
// an unknown service. TestFrom_OlderPeer notices if gRPC changes it.
func tooOld(message string) error {
	rest, unknown := strings.CutPrefix(message, "unknown method ")
	method, service, _ := strings.Cut(rest, " for service ")
	daemon := daemons[service]
	if !unknown || daemon == "" {
		return nil
	}
	err := fault.New(fault.Invalid, "the %s is too old for this request: it lacks the call %s", daemon, method)
	return fault.WithHint(err, "upgrade all "+daemon+"s")
}
