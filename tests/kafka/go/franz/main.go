// A program with franz-go that prints what it saw: franz ADDRESS TOPIC
package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const nowMs, each = 1_750_000_000_000, 30

var (
	ctx            = context.Background()
	address, topic = os.Args[1], os.Args[2]
	codecs         = []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(),
		kgo.Lz4Compression(), kgo.ZstdCompression(),
	}
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func connect(options ...kgo.Opt) *kgo.Client {
	common := []kgo.Opt{kgo.SeedBrokers(address), kgo.MetadataMinAge(100 * time.Millisecond)}
	return must(kgo.NewClient(append(common, options...)...))
}

func produce(round int, codec kgo.CompressionCodec) {
	client := connect(kgo.ProducerBatchCompression(codec), kgo.DefaultProduceTopic(topic))
	defer client.Close()
	var records []*kgo.Record
	for n := round * each; n < (round+1)*each; n++ {
		records = append(records, &kgo.Record{
			Key:       fmt.Append(nil, "key", n%10),
			Value:     []byte(strings.Repeat("v", n)),
			Headers:   []kgo.RecordHeader{{Key: "n", Value: []byte{byte(n)}}},
			Timestamp: time.UnixMilli(nowMs + int64(n)),
		})
	}
	fmt.Println("produced:", client.ProduceSync(ctx, records...).FirstErr())
	for _, one := range records {
		fmt.Println("at:", one.Partition, one.Offset)
	}
}

func consume(count int) {
	client := connect(kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	defer client.Close()
	var seen []string
	for len(seen) < count {
		fetches := client.PollFetches(ctx)
		for _, one := range must(fetches.Records(), fetches.Err()) {
			seen = append(seen, fmt.Sprintf("%d/%03d %s=%s %d %v",
				one.Partition, one.Offset, one.Key, one.Value, one.Timestamp.UnixMilli(), one.Headers))
		}
	}
	slices.Sort(seen)
	fmt.Println(strings.Join(seen, "\n"))
	fmt.Println("committed:", client.CommitUncommittedOffsets(ctx))
}

func show(what string, listed kadm.ListedOffsets) {
	for partition := range int32(3) {
		one := listed[topic][partition]
		fmt.Println(what, partition, one.Offset, one.Timestamp, one.Err)
	}
}

func main() {
	admin := kadm.NewClient(connect())
	defer admin.Close()
	for range 2 {
		_, err := admin.CreateTopic(ctx, 3, 1, nil, topic)
		fmt.Println("create:", err)
	}
	for round, codec := range codecs {
		produce(round, codec)
	}
	consume(each * len(codecs))
	produce(len(codecs), codecs[0])
	consume(each)
	show("start:", must(admin.ListStartOffsets(ctx, topic)))
	show("end:", must(admin.ListEndOffsets(ctx, topic)))
	show("time:", must(admin.ListOffsetsAfterMilli(ctx, nowMs+70, topic)))
	for _, one := range must(admin.FetchOffsets(ctx, topic)).Sorted() {
		fmt.Println("group:", one.Partition, one.At, one.Err)
	}
	for range 2 {
		_, err := admin.DeleteGroup(ctx, topic)
		fmt.Println("delete group:", err)
	}
	_, err := admin.DeleteTopic(ctx, topic)
	fmt.Println("delete topic:", err)
}
