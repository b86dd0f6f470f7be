package trial

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/wait"
)

// typedLoad is a line at a console. It is typed again only when its answer has come.
type typedLoad struct {
	*carried
	step       scenario.Step
	guest, key string
}

func (l typedLoad) launch(ctx context.Context) result {
	if _, goesOn := l.typing(l.key); !goesOn {
		ctx, cancel := context.WithTimeout(ctx, l.step.Timeout)
		defer cancel()
		t, err := l.typeLine(ctx, l.step, l.guest)
		if err != nil {
			return unknown("cannot type: %v", err)
		}
		l.setTyping(l.key, &t)
	}
	return result{verdict: outcome.Pass, ran: true}
}

func (l typedLoad) await(ctx context.Context) result {
	t, goesOn := l.typing(l.key)
	if !goesOn || l.step.Expect == nil { // the first: its guest boots
		<-ctx.Done()
		return cutShort("")
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.settling, func() {
		if l.step.Check && wait.For(ctx, l.step.Timeout) == nil {
			cancel(errSilent)
		}
	})()
	r := l.scan(ctx, l.step, t, nil)
	if r.verdict == outcome.Inconclusive && errors.Is(context.Cause(ctx), errSilent) {
		if !r.halted { // the console may lack the answer
			return r
		}
		return overdue(l.step, "the console has not shown "+verdict.Quote(l.step.Expect.String()), r.output)
	}
	if ctx.Err() != nil && r.verdict == outcome.Inconclusive { // the node may not have passed on the last lines yet
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime)
		defer cancel()
		return l.scanSoFar(last, t)
	}
	l.setTyping(l.key, nil)
	return r
}

// scanSoFar looks for a forbidden line in an answer that is not complete.
func (l typedLoad) scanSoFar(ctx context.Context, t typing) result {
	r := l.scan(ctx, scenario.Step{Type: l.step.Type, Forbid: l.step.Forbid}, t, nil)
	if r.passed() {
		return cutShort("")
	}
	r.ran = r.verdict == outcome.Fail // otherwise nobody knows
	return r
}

func (v *visit) typing(key string) (t typing, goesOn bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	t, goesOn = v.typed[key]
	return t, goesOn
}

func (v *visit) setTyping(key string, t *typing) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if delete(v.typed, key); t != nil {
		v.typed[key] = *t
	}
}

// typedLoads returns the value of outcome.Step.Typed for a checkpoint that has just been taken. A load that has ended
// since then is left out, so that a later trial never takes one for being at work that is not.
func (v *visit) typedLoads(ctx context.Context) (keys []string) {
	v.mu.Lock()
	typed := maps.Clone(v.typed)
	v.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(typed)) {
		var index int
		_, _ = fmt.Sscan(key, &index) // start has written it
		load := v.File.Load[index-1]
		t, ends := typed[key], scenario.Step{Type: load.Type, Forbid: load.Expect}
		if ends.Forbid == nil || v.scan(ctx, ends, t, nil).passed() {
			keys = append(keys, key)
		}
	}
	return keys
}

// inherit is the inverse of typedLoads, after a rewind has emptied the consoles.
func (v *visit) inherit(keys []string) {
	for _, key := range keys {
		_, guest, _ := strings.Cut(key, " ")
		v.setTyping(key, &typing{guest: guest})
	}
}
