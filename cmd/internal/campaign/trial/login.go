package trial

import (
	"cmp"
	"context"
	"maps"
	"time"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/retryable"
	"fermata/protocol/wait"
)

// hangTime is how long a command may outlast its context, which is longer than package access takes to end one.
const hangTime = 4 * time.Second

// account is a user of a guest.
type account struct{ guest, user string }

// login is the session that the commands of an account share, until its guest boots or the connection breaks.
type login struct {
	life    context.Context
	end     context.CancelFunc
	turn    chan struct{}   // holds a value while somebody uses session or logs in
	session *access.Session // nil: not logged in yet
}

func (v *visit) loginOf(a account) *login {
	v.mu.Lock()
	defer v.mu.Unlock()
	l := v.logins[a]
	if l == nil || l.life.Err() != nil {
		l = &login{turn: make(chan struct{}, 1)}
		l.life, l.end = context.WithCancel(v.life)
		v.logins[a] = l
	}
	return l
}

// logOut ends the sessions and commands of guests that have lost their memory. Nothing else would tell them.
func (v *visit) logOut(guests []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, guest := range guests {
		if b, known := v.boots[guest]; known {
			b.end()
		}
		delete(v.boots, guest)
		maps.DeleteFunc(v.typed, func(_ string, t typing) bool { return t.guest == guest })
		for a, l := range v.logins {
			if a.guest == guest {
				l.end()
			}
		}
	}
}

// logIn returns the session of an account. It tries until ctx ends, because the guest may be booting. After discard,
// the next call logs in again.
func (v *visit) logIn(ctx context.Context, a account) (s *access.Session, discard func(), err error) {
	var last error
	ended := wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) {
		l := v.loginOf(a)
		discard = l.end
		if s, err = v.open(ctx, l, a); ctx.Err() == nil {
			last = err
		}
		return !retryable.TrialLogin.Has(err), nil
	})
	if ended != nil {
		return nil, nil, cmp.Or(last, ended)
	}
	return s, discard, err
}

func (v *visit) open(ctx context.Context, l *login, a account) (*access.Session, error) {
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if l.session != nil {
		return l.session, l.life.Err()
	}
	life, end := context.WithCancel(l.life)
	keep := context.AfterFunc(ctx, end)
	s, err := access.Login(life, v.Operator, access.Guest{Cluster: v.Cluster, Name: a.guest}, a.user)
	if err == nil {
		v.ended.Go(func() {
			<-life.Done()
			_ = s.Close() // it never fails
		})
	}
	if !keep() || err != nil {
		end()
		return nil, cmp.Or(err, ctx.Err())
	}
	l.session = s
	return s, nil
}

// ifHanging calls discard if ctx has ended, and returned is not called soon. A session waits without a limit for a
// guest to accept a command.
func ifHanging(ctx context.Context, discard func()) (returned func()) {
	done, watched := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(watched)
		select {
		case <-done:
			return
		case <-ctx.Done():
		}
		select {
		case <-done:
		case <-time.After(hangTime):
			discard()
		}
	}()
	return func() {
		close(done)
		<-watched
	}
}
