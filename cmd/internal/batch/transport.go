package batch

import (
	"slices"

	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// applyTransport gives the network of a job without a specification the transport of the flag. Like everything about a
// card, it counts only when the guests boot.
func (r *runner) applyTransport(s *spec.Spec) error {
	if r.script.specFile != "" {
		return nil
	}
	all := []spec.Transport{spec.TransportAuto, spec.TransportKernel, spec.TransportSwitch}
	word := r.script.container.transport
	i := slices.IndexFunc(all, func(t spec.Transport) bool { return t.String() == word })
	if i < 0 {
		return app.Usagef("--transport %q: want auto, kernel or switch", word)
	}
	if all[i] == spec.TransportKernel && r.own.home != "" {
		return fault.New(fault.Denied, "--transport kernel needs an installation, because a job's own daemons are not root")
	}
	for n := range s.Networks {
		s.Networks[n].Transport = all[i]
	}
	return nil
}
