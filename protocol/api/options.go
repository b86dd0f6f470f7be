package api

import (
	"cmp"
	"time"

	"fermata/protocol/round"
)

// RoundOptions returns the options of the round. Budgets are limited to an hour. An unknown mode or
// kind of cut is an error of class invalid.
func (x *PrepareRoundRequest) RoundOptions() (round.Options, error) {
	mode, modeErr := x.GetMode().Domain()
	cut, cutErr := x.GetCut().Domain()
	return round.Options{
		PauseBudget: atMostAnHour(x.GetPauseBudgetMs()), SkewBudget: atMostAnHour(x.GetSkewBudgetMs()),
		Cut: cut, DiscardChannels: x.GetDiscardChannels(), Mode: mode, Full: x.GetFull(), Audit: x.GetAudit(),
		LeavesOut: x.GetLeavesOut(), GuestTimeout: atMostAnHour(x.GetGuestTimeoutMs()),
		Transient: x.GetTransient().Domain(), Stay: atMostAnHour(x.GetStayMs()), LastChance: x.GetLastChance(),
	}, cmp.Or(modeErr, cutErr)
}

func atMostAnHour(ms uint64) time.Duration {
	return time.Duration(min(ms, uint64(time.Hour.Milliseconds()))) * time.Millisecond
}
