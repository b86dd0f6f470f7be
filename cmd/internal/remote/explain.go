package remote

import (
	"errors"
	"io/fs"
	"slices"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// explain replaces an error of the connection to the coordinator at addr, which comes from
// gRPC or TLS, by one that an operator understands. It is not called for errors that the
// coordinator itself returned.
func (t Target) explain(addr string, request any, broken error) error {
	at := "the coordinator at " + addr
	says := func(words ...string) bool {
		return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(broken.Error(), w) })
	}
	switch {
	case t.Plaintext && says("error reading server preface"):
		return fault.WithHint(fault.New(fault.Invalid, "%s requires certificates, but --plaintext turns them off", at),
			"omit --plaintext, and name the certificates with --cert, --key and --ca, or a lab with --lab")
	case says("first record does not look like a TLS handshake"):
		return fault.WithHint(fault.New(fault.Invalid, "%s does not use certificates", at), "add --plaintext")
	case says("x509: certificate signed by unknown authority", "x509: certificate is"):
		return fault.WithHint(fault.New(fault.Denied, "%s has a certificate that %s cannot verify (%w)", at, t.Files.CA, broken),
			"use --ca to name the ca.crt of the coordinator's installation")
	case says("remote error: tls: "):
		return fault.WithHint(fault.New(fault.Denied, "%s refuses the certificate %s (%w)", at, t.Files.Cert, broken),
			"use an operator's certificate of this installation that has not expired: fermata certs issue --role operator --name NAME")
	case fault.ClassOf(broken) == fault.Unavailable:
		return fault.WithHint(fault.New(fault.Unavailable, "cannot reach %s: %w", at, broken),
			"start it, or name another one with --coordinator or --lab")
	}
	lost := lostError{fault.Wrap(fault.ClassOf(broken), broken, "lost the connection to %s", at)}
	if shows := commandThatShows(request); shows != "" {
		return fault.WithHint(lost, "the next leader may complete the command; see "+shows)
	}
	return fault.WithHint(lost, "try again")
}

// lostError reports that a connection broke after a request was sent and before the answer
// arrived. The request may have been carried out.
type lostError struct{ error }

func (e lostError) Unwrap() error { return e.error }

// commandThatShows returns the command that shows whether a request has taken effect, or an
// empty string if the request changes nothing.
func commandThatShows(request any) string {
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
	case *api.DeleteCheckpointRequest:
		return "fermata checkpoints list"
	}
	return ""
}

// missing returns the error of a command whose certificate cannot be loaded because of err.
func (t Target) missing(err error) error {
	var path *fs.PathError
	if !errors.Is(err, fs.ErrNotExist) || !errors.As(err, &path) {
		return fault.Wrap(fault.Denied, err, "")
	}
	return fault.WithHint(fault.New(fault.Denied, "no operator certificate: %s does not exist", path.Path),
		"name one with --cert, --key and --ca, or a lab with --lab; to issue one, use fermata certs issue --role operator --name NAME")
}
