// A day of the AWS SDK for Go v2, with the checksums that it chooses by itself; what belongs to one is told in ../round.py.
package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go/encoding/httpbinding"
)

const name = "day/a b+c ü%2F.txt"

var (
	ctx    = context.Background()
	bucket = aws.String("day-of-aws-sdk-go")
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func check(what string, holds bool) {
	if !holds {
		log.Fatalf("%s: not what was put", what)
	}
	fmt.Print(" ", what)
}

func putInParts(client *s3.Client, key string, data []byte) {
	upload := must(client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{Bucket: bucket, Key: &key})).UploadId
	var parts []types.CompletedPart
	for piece := range slices.Chunk(data, 5<<20) {
		number := aws.Int32(int32(len(parts) + 1))
		part := must(client.UploadPart(ctx, &s3.UploadPartInput{Bucket: bucket, Key: &key, UploadId: upload, PartNumber: number, Body: bytes.NewReader(piece)}))
		parts = append(parts, types.CompletedPart{PartNumber: number, ETag: part.ETag})
	}
	list := &types.CompletedMultipartUpload{Parts: parts}
	must(client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{Bucket: bucket, Key: &key, UploadId: upload, MultipartUpload: list}))
}

func main() {
	// Only a configuration that was loaded has checksums on.
	client := s3.NewFromConfig(must(config.LoadDefaultConfig(ctx)), func(options *s3.Options) {
		options.BaseEndpoint = aws.String(os.Getenv("OZONE_S3_ENDPOINT"))
		options.UsePathStyle = true
	})
	fmt.Printf("aws-sdk-go %s:", aws.SDKVersion)

	small, large := bytes.Repeat([]byte("good morning\n"), 1000), make([]byte, 12<<20+7)
	for n := range large {
		large[n] = byte(n * n >> 7)
	}
	get := func(key string, span *string) []byte {
		return must(io.ReadAll(must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: &key, Range: span})).Body))
	}

	must(client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: bucket}))
	put := must(client.PutObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: aws.String(name), Body: bytes.NewReader(small)}))
	check("put", put.ChecksumCRC32 != nil)
	check("get", bytes.Equal(get(name, nil), small))
	check("range", bytes.Equal(get(name, aws.String("bytes=100-109")), small[100:110]))
	putInParts(client, "large", large)
	check("multipart", bytes.Equal(get("large", nil), large))
	source := httpbinding.EscapePath(*bucket+"/"+name, false)
	must(client.CopyObject(ctx, &s3.CopyObjectInput{Bucket: bucket, Key: aws.String("copy"), CopySource: &source}))
	check("copy", bytes.Equal(get("copy", nil), small))
	var names []string
	var objects []types.ObjectIdentifier
	for _, object := range must(client.ListObjectsV2(ctx, &s3.ListObjectsV2Input{Bucket: bucket})).Contents {
		names = append(names, *object.Key)
		objects = append(objects, types.ObjectIdentifier{Key: object.Key})
	}
	check("list", strings.Join(names, "|") == "copy|"+name+"|large")
	link := must(s3.NewPresignClient(client).PresignGetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: aws.String(name)}))
	check("presign", bytes.Equal(must(io.ReadAll(must(http.Get(link.URL)).Body)), small))
	deleted := must(client.DeleteObjects(ctx, &s3.DeleteObjectsInput{Bucket: bucket, Delete: &types.Delete{Objects: objects}}))
	must(client.DeleteBucket(ctx, &s3.DeleteBucketInput{Bucket: bucket}))
	check("delete", len(deleted.Deleted) == len(objects))
	fmt.Println()
}
