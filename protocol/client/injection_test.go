package client_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// lister gives one answer after the other to the question for faults.
type lister struct {
	api.UnimplementedOperatorServer
	answers chan *api.Injections
}

func (l *lister) ListInjections(context.Context, *api.ListInjectionsRequest) (*api.Injections, error) {
	return <-l.answers, nil
}

func TestWait_SaysHowAFaultHasEnded(t *testing.T) {
	l := &lister{answers: make(chan *api.Injections, 2)}
	address, _ := serve(t, l)
	c, silent := dial(t, address), []string{"node n2: no answer"}
	list := func(in *api.Injection) *api.Injections {
		in.Id = "f"
		return &api.Injections{Injections: []*api.Injection{in}, Silent: in.GetUnknown()}
	}
	for _, tc := range []struct {
		last  *api.Injections
		class fault.Class
		says  string
	}{
		{list(&api.Injection{Hits: 7}), fault.None, "7"},
		{list(&api.Injection{Hits: 7, Failures: []string{"half way"}}), fault.Aborted, "half way"},
		{list(&api.Injection{Hits: 7, Unknown: silent}), fault.Unavailable, "n2"},
		{&api.Injections{Silent: silent}, fault.Unavailable, "n2"},
		{&api.Injections{}, fault.Aborted, "rolled back"},
	} {
		l.answers <- list(&api.Injection{Active: true})
		l.answers <- tc.last
		got, err := c.Wait(t.Context(), &api.Injection{Id: "f"})
		if fault.ClassOf(err) != tc.class || !strings.Contains(fmt.Sprint(got.GetHits(), err), tc.says) {
			t.Errorf("after %v: %v, %v", tc.last, got, err)
		}
	}
	l.answers <- list(&api.Injection{Unknown: silent})
	if known, err := c.Injections(t.Context(), "sim"); len(known) != 1 || fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("with a silent node: %v, %v", known, err)
	}
}
