package view

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestCluster_SaysWhenGuestsWereReset(t *testing.T) {
	c := OfCluster(&api.Cluster{Guests: []*api.GuestStatus{
		{Name: "a"},
		{Name: "b", Resets: &api.GuestResets{Count: 1, LastUnixNs: 1e18, LastCause: "guest"}},
		{Name: "c", Reason: "slow", Resets: &api.GuestResets{Count: 3, LastUnixNs: 1e18, LastCause: "host"}},
	}})
	var out strings.Builder
	if err := errors.Join(c.WriteTable(&out), json.NewEncoder(&out).Encode(c)); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{
		"  reset at 2001-09-09 01:46:40Z\n":                                       1,
		"slow; reset 3 times, last at 2001-09-09 01:46:40Z from outside":          1,
		`"resets":{"count":1,"last":"2001-09-09T01:46:40Z","last_cause":"guest"}`: 1,
		`"resets"`: 2,
	} {
		if strings.Count(out.String(), text) != want {
			t.Errorf("want %q %d times in:\n%s", text, want, &out)
		}
	}
}
