// A group member for group_members/members.py, with franz-go.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumerGroup(os.Args[2]),
		kgo.ConsumeTopics(strings.Split(os.Args[3], ",")...), kgo.DisableAutoCommit(),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(200*time.Millisecond),
	)
	if err != nil {
		panic(err)
	}
	for ctx := context.Background(); ; {
		records := client.PollFetches(ctx).Records()
		for _, one := range records {
			fmt.Println("read", string(one.Value))
		}
		if len(records) == 0 {
			continue
		}
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			fmt.Println("error", err)
		}
	}
}
