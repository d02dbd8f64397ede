# - targets: ["eu-1.example.org:7081", "us-1.example.org:7081"]
[]
