package verb_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/verb"
)

func TestConnects_ReadsListsOfAddresses(t *testing.T) {
	var o verb.Operator
	fs := pflag.NewFlagSet("test", pflag.ContinueOnError)
	o.Connects(fs)
	if err := fs.Parse([]string{"--coordinator", "a:1,b:2", "--coordinator", "unix:/c"}); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"a:1", "b:2", "unix:/c"}, o.Remote.Coordinator); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
}
