package remote

import (
	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/client"
)

// hint says what an operator can do about a problem with the connection.
func hint(problem client.Problem, request proto.Message) string {
	const issue = "fermata certs issue --role operator --name NAME"
	switch problem {
	case client.NoCertificate:
		return "name one with --cert, --key and --ca, or a lab with --lab; to issue one, use " + issue
	case client.NeedsTLS:
		return "omit --plaintext, and name the certificates with --cert, --key and --ca, or a lab with --lab"
	case client.NoTLS:
		return "add --plaintext"
	case client.Untrusted:
		return "use --ca to name the ca.crt of the coordinator's installation"
	case client.Refused:
		return "use an operator's certificate of this installation that has not expired: " + issue
	case client.Unreachable:
		return "start it, or name another one with --coordinator or --lab"
	}
	if shows := commandThatShows(request); shows != "" {
		return "the next leader may complete the command; see " + shows
	}
	return "try again"
}

// commandThatShows returns the command that shows whether a request has taken effect, or an
// empty string if the request changes nothing.
func commandThatShows(request proto.Message) string {
	switch r := request.(type) {
	case *api.StartClusterRequest:
		return "fermata cluster show " + r.GetName()
	case *api.StopClusterRequest:
		return "fermata cluster show " + r.GetName()
	case *api.RestartRequest:
		return "fermata cluster show " + r.GetCluster()
	case *api.SetScheduleRequest:
		return "fermata cluster policy show " + r.GetCluster()
	case *api.SetRecoveryRequest:
		return "fermata cluster policy show " + r.GetCluster()
	case *api.CordonNodeRequest, *api.DrainNodeRequest, *api.ForgetNodeRequest:
		return "fermata node list"
	case *api.CreateClusterRequest, *api.DeleteClusterRequest:
		return "fermata cluster list"
	case *api.CheckpointRequest:
		return "fermata checkpoints list " + r.GetCluster()
	case *api.DrainCheckpointRequest:
		return "fermata checkpoints list " + r.GetCluster()
	case *api.DeleteCheckpointRequest:
		return "fermata checkpoints list"
	case *api.InjectRequest:
		return "fermata inject list " + r.GetCluster()
	case *api.ClearInjectionsRequest:
		return "fermata inject list " + r.GetCluster()
	}
	return ""
}
