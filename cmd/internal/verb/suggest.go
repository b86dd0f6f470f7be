package verb

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
)

// completionTimeout limits how long the shell waits for suggestions after the tab key was
// pressed. With a longer delay, the shell would seem to hang.
const completionTimeout = time.Second

// Suggest returns the words that ask gets from the coordinator and that begin with
// toComplete. Without an answer, it suggests nothing.
func (o *Operator) Suggest(
	c *cobra.Command, toComplete string, ask func(context.Context, *remote.Conn) ([]string, error),
) ([]cobra.Completion, cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(c.Context(), completionTimeout)
	defer cancel()
	var words []string
	err := o.Call(ctx, "complete", func(conn *remote.Conn) (err error) {
		words, err = ask(ctx, conn)
		return err
	})
	if err != nil {
		cobra.CompDebugln(err.Error(), false)
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	words = slices.DeleteFunc(words, func(w string) bool { return !strings.HasPrefix(w, toComplete) })
	slices.Sort(words)
	return words, cobra.ShellCompDirectiveNoFileComp
}

// CompleteNodes completes the name of a node.
func (o *Operator) CompleteNodes(c *cobra.Command, _ []string, toComplete string) (
	[]cobra.Completion, cobra.ShellCompDirective,
) {
	// The name of a node begins after the last comma or equals sign.
	begun := strings.LastIndexAny(toComplete, ",=") + 1
	words, directive := o.Suggest(c, toComplete[begun:], func(ctx context.Context, conn *remote.Conn) ([]string, error) {
		reply, err := conn.ListNodes(ctx, &api.ListNodesRequest{})
		return Each(reply.GetNodes(), (*api.NodeInfo).GetName), err
	})
	for i, w := range words {
		words[i] = toComplete[:begun] + w
	}
	return words, directive | cobra.ShellCompDirectiveNoSpace
}

// Each returns the names of messages.
func Each[M any](messages []M, name func(M) string) []string {
	words := make([]string, 0, len(messages))
	for _, m := range messages {
		words = append(words, name(m))
	}
	return words
}
