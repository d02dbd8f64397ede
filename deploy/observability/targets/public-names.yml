# - {targets: ["udp://tracker.example.org:6969"], labels: {__param_module: dns}}
# - {targets: ["https://tracker.example.org/announce"], labels: {__param_module: certificate}}
[]
