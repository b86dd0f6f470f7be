package incarnate

import (
	"testing"

	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
)

func TestResume_KeepsTheFallBackOfARecovery(t *testing.T) {
	s := memstore.New(memstore.Config{})
	l := &Leader{Term: term.New(t.Context(), s, s.Elect())}
	t.Cleanup(l.Term.Close)
	stored, err := l.Raise(Order{Request: &api.RestartRequest{}, FallsBack: true}).intent(Plan{}, Touched)
	if err != nil {
		t.Fatal(err)
	}
	op, next := store.Operation{Phase: stored}, l.Raise(Order{})
	in, err := IntentOf(op, &api.RestartRequest{})
	if next.Resume(op, in); err != nil || !next.FallsBack {
		t.Errorf("the successor does not fall back: %s, %v", stored, err)
	}
}

// Earlier releases refuse a stored request with a field that they do not know, and then end the guests.
func TestIntent_KeepsTheVendorFlagOutOfTheRequest(t *testing.T) {
	for _, req := range []Request{&api.RestartRequest{AnyCpuVendor: true}, &api.BranchRequest{AnyCpuVendor: true}} {
		stored, err := (&Leader{}).Raise(Order{Request: req, AnyVendor: true}).intent(Plan{}, Touched)
		if err != nil {
			t.Fatal(err)
		}
		in, err := IntentOf(store.Operation{Phase: stored}, req)
		if err != nil || string(in.Request) != "{}" || !in.AnyVendor {
			t.Errorf("intent %s, %v; want the flag beside an empty request", stored, err)
		}
	}
}
