# SPDX-License-Identifier: Apache-2.0
# Builds main.cc in the current folder. All sources form one unit, so that the compiler reads gRPC's headers once.
here := $(dir $(lastword $(MAKEFILE_LIST)))
proto := $(here)../../../proto/proto
names := authpb mvccpb etcdserverpb

main: $(here)main.cc $(names:%=$(proto)/%.proto)
	protoc -I $(proto) --cpp_out=lite:. --grpc_out=. \
	    --plugin=protoc-gen-grpc="$$(command -v grpc_cpp_plugin)" $(names:%=%.proto)
	$(CXX) -std=c++17 -O0 -I . -DGRPC_USE_PROTO_LITE $(names:%=-include %.pb.cc) -include etcdserverpb.grpc.pb.cc \
	    $< -o $@ $$(pkg-config --cflags --libs grpc++ protobuf-lite)
