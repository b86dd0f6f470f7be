package rounds

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestRenew_EndsWhenGuestsMustHaveRun(t *testing.T) {
	const trouble, end = time.Minute, time.Hour
	for name, tc := range map[string]struct {
		reply *api.StayRoundReply
		err   error
		lasts time.Duration // of the trouble
		want  time.Duration // from its beginning until renew returns
	}{
		"a guest has run": {reply: &api.StayRoundReply{Resumed: true}, lasts: end, want: stayRenewal},
		"the agent is dead": {
			err: fault.New(fault.Unavailable, "refused"), lasts: end, want: nodeconn.ReachBudget + stayRenewal,
		},
		"the agent hangs":    {err: fault.New(fault.Unknown, "no answer"), lasts: end, want: stayLease + stayRenewal},
		"it is briefly away": {err: fault.New(fault.Unavailable, "refused"), lasts: 5 * time.Second, want: end - trouble},
		"it ends its guests": {reply: &api.StayRoundReply{}, lasts: end, want: end - trouble},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), end)
				defer cancel()
				begins := time.Now().Add(trouble)
				err := renew(ctx, "n1", func() (*api.StayRoundReply, error) {
					if since := time.Since(begins); since > 0 && since < tc.lasts {
						return tc.reply, tc.err
					}
					return &api.StayRoundReply{Paused: true}, nil
				})
				if got := time.Since(begins); got != tc.want || (err == nil) != (tc.want == end-trouble) {
					t.Errorf("%v after %s, want the end after %s", err, got, tc.want)
				}
			})
		})
	}
}
