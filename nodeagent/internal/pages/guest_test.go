package pages

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/round"
)

func TestRound_ReadsOnlyWhatItsDestinationLacks(t *testing.T) {
	w := newWorld(t)
	defer func() { w.chain.Close() }()
	want := func(what string, o round.Options, writes int64) {
		t.Helper()
		if k := w.checkpoint(o); k.read > writes*2*object.PageBytes {
			t.Errorf("%s has read %d bytes, want at most %d pages each of memory and disk", what, k.read, writes)
		}
	}
	w.checkpoint(w.transient()) // is refused
	w.checkpoint(round.Options{})
	want("a direct round", round.Options{}, 1)
	want("a transient round", w.transient(), 1)
	w.abort(round.Options{})
	w.drain(w.newest())
	want("a round after an abort and a drain", w.transient(), 1)
	w.drain(w.newest())
	w.restart(w.newest())
	want("a round after a restart", round.Options{}, 0)
	want("a transient round", w.transient(), 1)
	want("a direct round after a transient one", round.Options{}, 2)
}

func TestRound_ForgetsBasesThatProveWrong(t *testing.T) {
	for cause, spoil := range map[error]func(*world){
		repository.ErrDiverged:    func(w *world) { w.machine.blocks[1].content[0]++ },
		repository.ErrWrongLeaves: func(w *world) { w.guest.bases[memoryKey("1")].image.Ref.ID[0]++ },
	} {
		w := newWorld(t)
		w.checkpoint(round.Options{})
		spoil(w)
		if _, err := w.store(round.Options{Audit: true}); !errors.Is(err, cause) {
			t.Fatalf("audit: %v, want %v", err, cause)
		}
		if _, err := w.guest.Know(t.Context(), nil); err == nil {
			t.Errorf("%v: the guest can still be put back in place", cause)
		}
		w.verify(w.checkpoint(round.Options{}))
	}
}

func TestCommit_AfterARollbackChangesNothing(t *testing.T) {
	w := newWorld(t)
	first, chain := w.checkpoint(round.Options{}), w.chain
	late, err := w.store(round.Options{})
	w.check(err)
	w.rollBack(first)
	w.check(chain.Commit(t.Context(), late.epoch))
	known, err := w.guest.Know(t.Context(), nil)
	if got := known.Origins[w.machine.blocks[0].Object].Ref; err != nil || got != first.refs[0] {
		t.Errorf("the base is %s, %v; want %s", got, err, first.refs[0])
	}
	w.verify(w.checkpoint(round.Options{}))
}

func TestPutBack_RefusesAnOldPlanAndForgetsAfterAFailure(t *testing.T) {
	w, failure := newWorld(t), errors.New("half done")
	w.checkpoint(round.Options{})
	old, err := w.guest.Know(t.Context(), nil)
	w.check(err)
	w.checkpoint(round.Options{})
	fresh, err := w.guest.Know(t.Context(), nil)
	w.check(err)
	write := func(Tracker) error { return failure }
	if err := old.PutBack(t.Context(), nil, write); err == nil || errors.Is(err, failure) {
		t.Errorf("a plan from before a checkpoint: %v", err)
	}
	if err := fresh.PutBack(t.Context(), nil, write); !errors.Is(err, failure) {
		t.Errorf("a fresh plan: %v", err)
	}
	if _, err := w.guest.Know(t.Context(), nil); err == nil {
		t.Error("the content is known after half a rollback")
	}
}

func TestGuest_DuringARound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.checkpoint(round.Options{})
		r, err := w.chain.Begin(t.Context(), w.repo, 2, round.Options{})
		w.check(err)
		_, err = r.Borrow(t.Context(), "g", w.guest)
		w.check(err)
		if _, err := w.guest.Know(context.Background(), nil); !errors.Is(err, errInRound) {
			t.Errorf("reason: %v", err)
		}
		if w.check(w.guest.Close()); w.machine.closed {
			t.Error("the tracker was closed while a round used it")
		}
		if w.check(r.Release()); !w.machine.closed {
			t.Error("the tracker has outlived its guest")
		}
	})
}
