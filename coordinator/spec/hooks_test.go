package spec_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

const hooked = `name: c
defaults: {memory: 64MiB, kernel: /k, guest_agent: %t, hooks: %s}
guests: [{name: a}, {name: b, hooks: {}}]
policies: {guest_timeout: 150ms}
`

func TestHooks_ReachTheAgent(t *testing.T) {
	s := decode(t, fmt.Sprintf(hooked, true, `{before: [sh, -c, 'echo ${x}, "y"', "1"], freeze: true, after: ["true"], on_failure: continue}`))
	s = decode(t, string(roundTrip(t, s)))
	want := &api.GuestHooks{Before: []string{"sh", "-c", `echo ${x}, "y"`, "1"}, Freeze: true, After: []string{"true"}, TimeoutMs: 10_000, Optional: true}
	if got := s.GuestSpecs(); !proto.Equal(got[0].Hooks, want) || got[1].Hooks != nil || s.Policies.GuestTimeout != 150*time.Millisecond {
		t.Errorf("hooks %v and %v, guest timeout %s; want %v, none, and 150ms", got[0].Hooks, got[1].Hooks, s.Policies.GuestTimeout, want)
	}
}

func TestHooks_Refused(t *testing.T) {
	for text, want := range map[string]string{
		fmt.Sprintf(hooked, false, "{freeze: true}"):                  "hooks need guest_agent: true",
		fmt.Sprintf(hooked, true, "{before: sync}"):                   "list",
		fmt.Sprintf(hooked, true, `{before: [""]}`):                   "program is empty",
		fmt.Sprintf(hooked, true, "{freeze: true, timeout: 1h}"):      "30s",
		fmt.Sprintf(hooked, true, "{freeze: true, on_failure: hope}"): "abort, continue",
	} {
		if _, err := spec.Decode("c", []byte(text)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
