package storetest

import (
	"testing"

	"fermata/coordinator/store"
	"fermata/protocol/fault"
)

func revocations(t *testing.T, e Environment) {
	ctx, f := t.Context(), e.Elect()
	replace := func(old, list string) error {
		return e.Store.PutRevocations(ctx, f, []byte(list), func(stored []byte) error {
			if string(stored) != old {
				return fault.Wrap(fault.Busy, store.ErrConflict, "found %q", stored)
			}
			return nil
		})
	}
	noError(t, replace("", "a"))
	noError(t, replace("a", "ab"))
	wantError(t, replace("a", "ac"), store.ErrConflict, fault.Busy)
	e.Elect()
	wantError(t, replace("ab", "abc"), store.ErrFenced, fault.Stale)
	if list, err := e.Store.Revocations(ctx); err != nil || string(list) != "ab" {
		t.Errorf("list %q, %v", list, err)
	}
}
