package nodeagent

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/gatewayctl"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// quietCaller sends nothing, and takes a reply only when the test does.
type quietCaller struct {
	grpc.ServerStream
	ctx     context.Context
	replies chan string
}

func (c quietCaller) Send(reply *api.AttachReply) error {
	c.replies <- string(reply.GetData())
	return nil
}

func (c quietCaller) Recv() (*api.AttachRequest, error) {
	<-c.ctx.Done()
	return nil, c.ctx.Err()
}

// connected returns the gateway's end of a new connection to g, and what its caller gets.
func connected(t *testing.T, g *guest.Guest) (gateway io.Writer, replies <-chan string, result <-chan error) {
	near, far := net.Pipe()
	caller, ended := quietCaller{ctx: t.Context(), replies: make(chan string)}, make(chan error, 1)
	go func() { ended <- servePort(t.Context(), g, caller, &api.AttachReply{}, gatewayctl.NewConn(near)) }()
	<-caller.replies
	return gatewayctl.NewConn(far), caller.replies, ended
}

func wantSoon(t *testing.T, result <-chan error, class fault.Class, text string) {
	t.Helper()
	select {
	case err := <-result:
		wantRefusal(t, err, class, text)
	case <-time.After(3 * lossLook):
		t.Error("the connection goes on")
	}
}

func TestServePort_OutlastsSilenceButNotAReset(t *testing.T) {
	b := newRig(t, 1)
	b.machines[0].resets.Add(1) // before the connection
	synctest.Test(t, func(t *testing.T) {
		gateway, replies, result := connected(t, b.cluster.Guests()[0])
		time.Sleep(time.Hour)
		go func() {
			for _, words := range []string{"last", " words"} {
				_, _ = io.WriteString(gateway, words) // the caller notices an error
			}
		}()
		b.machines[0].resets.Add(1)
		time.Sleep(time.Minute) // the caller is slow
		for got := ""; got != "last words"; {
			select {
			case reply := <-replies:
				got += reply
			case err := <-result:
				t.Fatalf("got only %q before %v", got, err)
			}
		}
		wantSoon(t, result, fault.Unknown, "guest g1 has rebooted or was reset; see fermata cluster console c g1")
	})
}

func TestServePort_EndsWhenTheGuestFails(t *testing.T) {
	b := newRig(t, 1)
	g := b.cluster.Guests()[0]
	b.machines[0].failed.Store(true)
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() { b.agent.host.WatchStalls(t.Context()) })
	b.await("the failure to be noticed", func() bool { return g.Failure() != "" })
	synctest.Test(t, func(t *testing.T) {
		_, _, result := connected(t, g)
		wantSoon(t, result, fault.Aborted, "guest g1 has stopped: its kernel panicked")
	})
}
