package injector_test

import "testing"

func TestKillProcess_NeedsAContainer(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.addGuest("bare", r.program())
	r.bootWithAgent()
	r.isRefused("kill-process guests=bare for=1h", "it is no container, or it has no guest agent")
	r.isRefused("kill-process guests=busy for=1h", "it is no container, or an older release has created it")
}
