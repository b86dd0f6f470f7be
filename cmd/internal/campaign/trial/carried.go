package trial

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// carried follows, for one phase, the loads that go on from one phase to the next, and so across checkpoints. They live
// in their guests. One that succeeds is begun again at once. One that fails, or whose guest boots, waits for the next
// phase.
type carried struct {
	*visit
	looking, repeating context.Context // the second ends first
	stop, hush         context.CancelFunc
	commands, consoles sync.WaitGroup
}

func (v *visit) newCarried(ctx context.Context) *carried {
	c := &carried{visit: v}
	c.looking, c.stop = context.WithCancel(ctx)
	c.repeating, c.hush = context.WithCancel(c.looking)
	return c
}

// quiet begins no load again, and lets go of the commands, so that no login waits for them in a checkpoint.
func (c *carried) quiet() {
	c.hush()
	c.commands.Wait()
}

// end stops following the loads, which carry on.
func (c *carried) end() {
	c.quiet()
	c.stop()
	c.consoles.Wait()
}

// start follows the step with an index in the load. begun is when the phase has.
func (c *carried) start(index int, s scenario.Step, begun time.Time) {
	guests, err := s.In.Resolve(c.Guests, c.seed, nil) // the file has no probes here
	if err != nil {
		r := unknown("%v", err)
		r.begun = time.Now()
		c.recordLoad(s, r)
	}
	for _, guest := range guests {
		group, ctx, once := &c.consoles, c.looking, c.atConsole
		if s.Run != "" {
			group, ctx, once = &c.commands, c.repeating, c.detached
		}
		group.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			key := fmt.Sprint(index+1, " ", guest)
			if _, goesOn := c.typing(key); !goesOn && wait.For(c.repeating, time.Until(begun.Add(s.At))) != nil {
				return
			}
			defer context.AfterFunc(c.bootOf(guest), cancel)()
			at := time.Now()
			r := once(ctx, s, guest, key)
			judged, s := r.passed() || s.Forbid != nil, s
			for r.passed() && wait.For(c.repeating, firstPause) == nil && ctx.Err() == nil {
				r = once(ctx, s, guest, key)
			}
			if ctx.Err() != nil && r.verdict != outcome.Fail && r.ran { // it has not failed so far
				r, s.Check = result{verdict: outcome.Pass, ran: true}, s.Check && judged
			}
			r.guest, r.begun, r.took = guest, at, time.Since(at)
			c.recordLoad(s, r)
		})
	}
}

// boot is the time until a fault takes a guest's memory.
type boot struct {
	life context.Context
	end  context.CancelFunc
}

func (v *visit) bootOf(guest string) context.Context {
	v.mu.Lock()
	defer v.mu.Unlock()
	b, known := v.boots[guest]
	if !known {
		b.life, b.end = context.WithCancel(v.life)
		v.boots[guest] = b
	}
	return b.life
}

// detachedScript begins the command $job in a session of its own, unless that was done since the guest's boot. It then
// waits for the end of the command, and ends like it.
const detachedScript = `read -r boot </proc/sys/kernel/random/boot_id; dir=${TMPDIR:-/tmp}/fermata-load-$boot-$index
if mkdir -m 700 "$dir" 2>/dev/null; then
	setsid sh -c '("${SHELL:-sh}" -c "$1"; echo $? >"$2/new") 2>&1 | tail -c 4096 >"$2/out"; mv "$2/new" "$2/status"' \
		sh "$job" "$dir" </dev/null >/dev/null 2>&1 &
	echo $! >"$dir/pid"
fi
[ -O "$dir" ] && command -v setsid >/dev/null || { echo "it needs setsid, and $dir"; exit 126; }
until [ -e "$dir/status" ]; do
	grep -qs '^State:.[^ZX]' "/proc/$(cat "$dir/pid")/status" || [ -e "$dir/status" ] ||
		{ rm -r "$dir"; echo "it was killed"; exit 137; }
	sleep 0.2
done
cat "$dir/out"; read -r status <"$dir/status"; rm -r "$dir"; exit "$status"`

func (c *carried) detached(ctx context.Context, s scenario.Step, guest, key string) result {
	index, _, _ := strings.Cut(key, " ")
	script := fmt.Sprintf("index=%s job=%s; %s", index, text.Command(c.script(s.Run)), detachedScript)
	return c.runScript(ctx, s, guest, script)
}

// atConsole types a step's line, unless the answer to the last one is still due, and waits for the answer.
func (c *carried) atConsole(ctx context.Context, s scenario.Step, guest, key string) result {
	t, goesOn := c.typing(key)
	if !goesOn {
		var err error
		if t, err = c.typeLine(ctx, s, guest); err != nil {
			return unknown("cannot type: %v", err)
		}
		c.setTyping(key, &t)
	}
	if s.Expect == nil {
		<-ctx.Done()
		return result{verdict: outcome.Inconclusive, ran: true}
	}
	r := c.scan(ctx, s, guest, t.from, t.echo, nil)
	if ctx.Err() != nil && r.verdict == outcome.Inconclusive { // the node may not have passed on the last lines yet
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime)
		defer cancel()
		return c.scanSoFar(last, s, t)
	}
	c.setTyping(key, nil)
	return r
}

// scanSoFar looks for a forbidden line in an answer that is not complete.
func (c *carried) scanSoFar(ctx context.Context, s scenario.Step, t typing) result {
	s.Expect = nil
	r := c.scan(ctx, s, t.guest, t.from, t.echo, nil)
	if r.verdict == outcome.Inconclusive {
		r.ran = false // so nobody knows
	}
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
		t, ends := typed[key], scenario.Step{Forbid: v.File.Load[index-1].Expect}
		if ends.Forbid == nil || v.scan(ctx, ends, t.guest, t.from, t.echo, nil).passed() {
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
